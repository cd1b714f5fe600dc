// Galoo processes on free loopback ports, with their data in the working directory.
import assert from "node:assert/strict";
import { execFile, spawn, type ChildProcess } from "node:child_process";
import { createSocket } from "node:dgram";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { createInterface } from "node:readline";
import { setTimeout } from "node:timers/promises";
import { promisify } from "node:util";

export const DEADLINE_MS = 90_000;

const binary = process.env.CONSOLE_GALOO ?? assert.fail("run console/test");
const env = Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith("GALOO_")));
const children: ChildProcess[] = [];

export function killNodes() {
  for (const child of children) child.kill("SIGKILL");
}

/** Repeats a check until it does not throw. */
export async function eventually<T>(check: () => T | Promise<T>): Promise<T> {
  const deadline = Date.now() + DEADLINE_MS;
  for (;;) {
    try {
      return await check();
    } catch (error) {
      if (Date.now() > deadline) throw error;
      await setTimeout(150);
    }
  }
}

export async function command(args: string[], input = "", program = binary) {
  const running = promisify(execFile)(program, args, { env, timeout: DEADLINE_MS });
  running.child.stdin?.end(input || undefined);
  return (await running).stdout;
}

export class Node {
  readonly process;
  announced = { state: "", grpc: "", http: "", kafka: "" };
  private log = "";

  /** `tls` holds the flags that the node shares with its clients. */
  constructor(
    flags = ["--grpc", "127.0.0.1:0"],
    private readonly tls: string[] = [],
  ) {
    const listeners = ["--pg", "--http", "--kafka"].flatMap((flag) => [flag, "127.0.0.1:0"]);
    this.process = spawn(
      binary,
      ["server", "--json", "--data-dir", `node${children.length}`, ...listeners, ...flags, ...tls],
      { env },
    );
    children.push(this.process);
    createInterface(this.process.stdout).on("line", (line) => (this.announced = JSON.parse(line) as Node["announced"]));
    this.process.stderr.on("data", (chunk) => (this.log = (this.log + String(chunk)).slice(-4000)));
  }

  get url() {
    return `${this.tls.length ? "https" : "http"}://${this.announced.http}`;
  }

  reaches(state: string) {
    return eventually(() => assert.equal(this.announced.state, state, this.log));
  }

  /** Runs a client command. `words` is split at spaces, and `rest` is not. */
  cli(words: string, ...rest: string[]) {
    return command([...words.split(" "), ...rest, "--addr", this.announced.grpc, ...this.tls]);
  }

  async post(game: string, route: string, body: unknown) {
    const response = await fetch(`${this.url}/v1/games/${game}/${route}`, {
      method: "POST",
      body: JSON.stringify(body),
    });
    const text = await response.text();
    assert(response.ok, text);
    return JSON.parse(text) as { failed: number; rows: (string | number | null)[][] };
  }

  async append(game: string, events: object[]) {
    assert.equal((await this.post(game, "events", events)).failed, 0);
  }

  async sql(game: string, query: string) {
    return (await this.post(game, "sql", { query })).rows;
  }
}

// The port range and block size of tools/harness/src/ports.rs. The kernel gives none of these ports to a connection.
const FIRST_PORT = 12_000;
const BLOCK_PORTS = 32;
const BLOCKS = 625;

/** Returns free ports. As in the Rust harness, a UDP socket on the first port of a block is the block's lock. */
async function reservePorts(count: number) {
  for (let step = 0; step < BLOCKS; step++) {
    const first = FIRST_PORT + ((process.pid + step) % BLOCKS) * BLOCK_PORTS;
    const ports = Array.from({ length: count }, (_, index) => first + index);
    const lock = createSocket("udp4").unref();
    try {
      await once(lock.bind(first, "127.0.0.1"), "listening");
      for (const port of ports) {
        const probe = createServer().listen(port, "127.0.0.1");
        await once(probe, "listening");
        await once(probe.close(), "close");
      }
      return ports;
    } catch {
      lock.close();
    }
  }
  throw new Error(`no block of ${count} free ports`);
}

/** Starts three nodes without the balancer, so that only the tests change the placement. */
export async function startCluster(webhook: string) {
  const addresses = (await reservePorts(3)).map((port) => `127.0.0.1:${port}`);
  writeFileSync("cluster.toml", "[cluster]\nbalance = false\n");
  const flags = ["--join", addresses.join(), "--config", "cluster.toml", "--webhook-allow", webhook];
  const nodes = addresses.map((address) => new Node(["--grpc", address, ...flags])) as [Node, Node, Node];
  await Promise.all(nodes.map((node) => node.reaches("waiting")));
  await nodes[0].cli("cluster init");
  await Promise.all(nodes.map((node) => node.reaches("ready")));
  return nodes;
}
