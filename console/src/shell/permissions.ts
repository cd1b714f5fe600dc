// The permissions that a user's grants give. They only select what the console offers; the server enforces them.
import { Role, type Grant } from "../generated/access_pb";

export interface Permissions {
  canRead: boolean;
  canAnalyze: boolean;
  canWrite: boolean;
  isOperator: boolean;
}

export function permissionsOn(game: string, grants: Grant[]): Permissions {
  const isOperator = grants.some(({ role }) => role === Role.OPERATOR);
  const has = (wanted: Role): boolean =>
    grants.some(({ role, target }) => role === wanted && target.case === "game" && target.value === game);
  const canWrite = isOperator || has(Role.BACKEND);
  const canAnalyze = canWrite || has(Role.ANALYST);
  return { canRead: canAnalyze || has(Role.VIEWER), canAnalyze, canWrite, isOperator };
}
