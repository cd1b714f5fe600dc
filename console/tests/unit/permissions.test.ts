import assert from "node:assert/strict";
import { test } from "node:test";
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import { GrantSchema, Role } from "../../src/generated/access_pb";
import { permissionsOn } from "../../src/shell/permissions";

const RPG = { case: "game", value: "rpg" } as const;

/** Returns the names of the permissions that the grants give on the game "rpg". */
function granted(...grants: MessageInitShape<typeof GrantSchema>[]): string[] {
  const permissions = permissionsOn(
    "rpg",
    grants.map((grant) => create(GrantSchema, grant)),
  );
  return Object.entries(permissions).flatMap(([name, isGranted]) => (isGranted ? name : []));
}

test("each role gives its own permissions", () => {
  assert.deepEqual(granted({ role: Role.INGEST, target: RPG }), []);
  assert.deepEqual(granted({ role: Role.MONITOR }), []);
  assert.deepEqual(granted({ role: Role.VIEWER, target: RPG }), ["canRead"]);
  assert.deepEqual(granted({ role: Role.ANALYST, target: RPG }), ["canRead", "canAnalyze"]);
  assert.deepEqual(granted({ role: Role.BACKEND, target: RPG }), ["canRead", "canAnalyze", "canWrite"]);
  assert.deepEqual(granted({ role: Role.OPERATOR }), ["canRead", "canAnalyze", "canWrite", "isOperator"]);
});

test("a role on another game or on a topic gives no permission", () => {
  assert.deepEqual(granted({ role: Role.VIEWER, target: { case: "topics", value: "rpg" } }), []);
  assert.deepEqual(
    granted({ role: Role.VIEWER, target: RPG }, { role: Role.BACKEND, target: { case: "game", value: "chess" } }),
    ["canRead"],
  );
});
