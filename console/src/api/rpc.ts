// The gRPC-Web clients.
import { Code, ConnectError, createClient } from "@connectrpc/connect";
import { createGrpcWebTransport } from "@connectrpc/connect-web";
import { Access } from "../generated/access_pb";
import { Admin } from "../generated/admin_pb";
import { Backup } from "../generated/backup_pb";
import { Data } from "../generated/data_pb";
import { Pipes } from "../generated/pipes_pb";
import { HttpError, send } from "./transport";

const transport = createGrpcWebTransport({ baseUrl: "/v1/rpc", fetch: send });

export const access = createClient(Access, transport);
export const admin = createClient(Admin, transport);
export const backup = createClient(Backup, transport);
export const data = createClient(Data, transport);
export const pipes = createClient(Pipes, transport);

export function messageOf(error: unknown): string {
  const { rawMessage, code } = ConnectError.from(error);
  return rawMessage || `The request failed: ${Code[code]}.`;
}

export function isUnauthenticated(error: unknown): boolean {
  const { code, cause } = ConnectError.from(error);
  return code === Code.Unauthenticated || (cause instanceof HttpError && cause.status === 401);
}
