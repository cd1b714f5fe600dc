/** The part of the game driver that runs in the page. sdk/conformance/README.md describes the commands. */

import { GalooError, type GameClient, type JsonObject, openClient } from "galoo/client";

/** A command has only the fields of its `op`. */
export interface Command {
  op: string;
  url: string;
  game: string;
  directory: string;
  build: string;
  send_interval_ms: number;
  skew_ms: number;
  ingest_key?: string;
  ca_file?: string;
  queue_bytes_max?: number;
  tokens?: string[];
  type: string;
  properties: JsonObject;
  nan?: string;
  count?: number;
  player_id: string;
  token?: string;
  ms: number;
  tab: number;
  is_hidden?: boolean;
}

/** Passes a line to the driver's process. */
declare function output(line: string): void;

let client: GameClient;
let skewMs = 0;
/** The ids after the previous command. */
let previousIds = "";

const ids = (): string => JSON.stringify([client.anonymousId, client.playerId]);
const print = (line: object): void => output(JSON.stringify(line));
const sleep = (ms: number): Promise<void> => new Promise((resolve) => setTimeout(resolve, ms));

async function open(command: Command): Promise<void> {
  const { tokens } = command;
  const onTokenNeeded = (playerId: string, anonymousId: string | undefined): void => {
    print({ token_needed: playerId, anonymous_id: anonymousId ?? null });
    const token = tokens?.shift();
    // A backend responds later.
    if (token !== undefined) setTimeout(() => client.setToken(playerId, token));
  };
  skewMs = command.skew_ms;
  try {
    client = await openClient({
      url: command.url,
      game: command.game,
      ingestKey: command.ingest_key,
      playerId: command.player_id,
      build: command.build,
      sendIntervalMs: command.send_interval_ms,
      queueBytesMax: command.queue_bytes_max,
      clock: () => Date.now() + skewMs,
      onError: ({ code, message, events }) => print({ error: code, message, events }),
      onTokenNeeded: tokens && onTokenNeeded,
    });
  } catch (error) {
    if (error instanceof GalooError) print({ error: error.code, message: error.message, events: 0 });
    throw error;
  }
}

function record({ type, properties, count, nan }: Command): number {
  if (nan !== undefined) properties = { ...properties, [nan]: NaN };
  if (count === undefined) return Number(client.record(type, properties));
  return Array.from({ length: count }, (_, i) => client.record(type, { ...properties, i })).filter(Boolean).length;
}

const ACTIONS: Record<string, (command: Command) => unknown> = {
  open,
  record,
  login: (command) => client.login(command.player_id, command.token),
  logout: () => client.logout(),
  flush: () => client.flush(),
  pause: () => client.pause(),
  resume: () => client.resume(),
  opt_out: () => client.optOut(),
  opt_in: () => client.optIn(),
  close: () => client.close(),
  clock: (command) => (skewMs = command.skew_ms),
  sleep: (command) => sleep(command.ms),
  drain: async () => {
    while (client.pending > 0) await sleep(20);
  },
  wait_for_ids: async () => {
    while (ids() === previousIds) await sleep(20);
  },
  record_at_pagehide: (command) => addEventListener("pagehide", () => record(command)),
};

/** Runs a command, and returns the members of its output line. */
export async function run(command: Command): Promise<object> {
  const action = ACTIONS[command.op];
  if (!action) throw new Error(`unknown op ${command.op}`);
  const result = await action(command);
  previousIds = ids();
  return {
    anonymous_id: client.anonymousId ?? null,
    player_id: client.playerId ?? null,
    is_opted_out: client.isOptedOut,
    accepted: command.op === "record" ? result : undefined,
    spills: localStorage.length,
  };
}
