// Real clusters for tests, benchmarks and screenshots. `BRAID` is the path of the program.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { randomInt } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

/** Generous, because a loaded machine is slow. A test that passes never waits this long. */
export const TIMEOUT_MS = 90_000;

/** `braid dev` uses ports from `--port` on. */
export const DEV_PORTS = 23;

const PROGRAM = process.env.BRAID ?? assert.fail("set BRAID to the program, or use scripts/console");

/** Repeats `check` until it returns a truthy value, and returns that. */
export async function eventually(what, check) {
  const deadline = Date.now() + TIMEOUT_MS;
  for (;;) {
    const result = await check();
    if (result) return result;
    assert.ok(Date.now() < deadline, `waited in vain for ${what}`);
    await sleep(100);
  }
}

/** A directory, and the `braid` processes that run in it. */
export class Cluster {
  directory = mkdtempSync(join(tmpdir(), "braid-console-"));
  env = { PATH: process.env.PATH, AWS_EC2_METADATA_DISABLED: "true" };
  #children = [];
  #stops = [];

  constructor() {
    // Also after a crash of the test.
    process.once("exit", () => this.#children.forEach((child) => child.kill()));
  }

  /** `braid dev`. `url` is its console. `BRAID_NODES` may name another build for the nodes. */
  static async dev(...flags) {
    const cluster = new Cluster();
    const nodes = process.env.BRAID_NODES;
    cluster.port = await freePorts(DEV_PORTS);
    const dev = cluster.start(["dev", "--port", cluster.port, ...flags], nodes);
    const [welcome] = await dev.printed(/[^]*Stop: Ctrl-C/);
    cluster.pids = new Map([...welcome.matchAll(/node (\d) .* pid (\d+)/g)].map(([, node, pid]) => [+node, +pid]));
    cluster.env.BRAID_ENDPOINT = [0, 1, 2].map((node) => `127.0.0.1:${cluster.port + node}`).join();
    cluster.url = nodes ? await cluster.console() : /In a browser:\s+(\S+)/.exec(welcome)[1];
    return cluster;
  }

  /** One node with TLS and access keys. `url` is a console with TLS. */
  static async secured() {
    const cluster = new Cluster();
    const address = `localhost:${await freePorts(2)}`;
    await cluster.braid("cluster", "init", "c", "--node", `a=${address}`, "--metrics", "off");
    cluster.start(["node", "--config", "c/node-1/node.toml", "--memory-bytes", "1GiB"]);
    Object.assign(cluster.env, {
      BRAID_ENDPOINT: `https://${address}`,
      BRAID_CA: "c/ca.pem",
      BRAID_KEY_FILE: "c/admin.key",
    });
    await cluster.braid("cluster", "health", "--wait=90s");
    cluster.adminKey = readFileSync(join(cluster.directory, "c/admin.key"), "utf8").trim();
    cluster.url = await cluster.console("--tls-cert", "c/node-1/node.pem", "--tls-key", "c/node-1/node.key");
    return cluster;
  }

  /** Starts `braid console`, and returns its URL. */
  async console(...flags) {
    return (await this.start(["console", "--listen", "127.0.0.1:0", ...flags]).printed(/is at (\S+) /))[1];
  }

  /** Runs a command to its end, and returns its output. */
  async braid(...args) {
    const options = { cwd: this.directory, env: this.env, timeout: TIMEOUT_MS, maxBuffer: 64 << 20 };
    return (await promisify(execFile)(PROGRAM, args.map(String), options)).stdout;
  }

  async json(...args) {
    return JSON.parse(await this.braid("-o", "json", ...args));
  }

  async dashboard(name, range_s, charts, options = {}) {
    const dashboard = { braid_dashboard: 2, range_s, charts, ...options };
    writeFileSync(join(this.directory, "dashboard.json"), JSON.stringify(dashboard));
    await this.braid("dashboard", "import", name, "dashboard.json", "--replace");
  }

  /** Runs a command line as a user who has copied it would: in a shell that knows nothing of this cluster. */
  async paste(line) {
    const script = `braid() { "$PROGRAM" "$@"; }; ${line}`;
    await promisify(execFile)("bash", ["-c", script], { cwd: this.directory, env: { PROGRAM } });
  }

  /** Starts a command that runs until `stop`. */
  start(args, program = PROGRAM, input = "ignore") {
    const child = spawn(program, args.map(String), {
      cwd: this.directory,
      env: this.env,
      stdio: [input, "pipe", "pipe"],
    });
    let output = "";
    for (const pipe of [child.stdout, child.stderr])
      pipe.on("data", (data) => (output = (output + data).slice(-65_536)));
    const exited = once(child, "exit");
    child.printed = (pattern) =>
      eventually(`braid ${args[0]} to print ${pattern}`, () => {
        assert.equal(child.exitCode, null, output);
        return pattern.exec(output);
      });
    child.stop = () => (child.kill(), exited);
    this.#children.push(child);
    return child;
  }

  /** PutRecords of the Kinesis API, without retries. `records` are pairs of key and data. Returns their results. */
  async put(stream, records) {
    const Records = records.map(([key, data]) => ({ PartitionKey: key, Data: Buffer.from(data).toString("base64") }));
    return (await this.kinesis("PutRecords", { StreamName: stream, Records })).Records;
  }

  /** Calls the Kinesis API of `braid dev`. */
  async kinesis(operation, request, headers = {}) {
    const response = await fetch(`http://127.0.0.1:${this.port}/`, {
      method: "POST",
      headers: {
        "content-type": "application/x-amz-json-1.1",
        "x-amz-target": `Kinesis_20131202.${operation}`,
        ...anySignature(),
        ...headers,
      },
      body: JSON.stringify(request),
    });
    const body = await response.text();
    assert.equal(response.status, 200, body);
    return JSON.parse(body || "{}");
  }

  /** Offers `record(0)`, `record(1)`, … at a rate. Returns the function that stops it. */
  offer(stream, perSecond, record) {
    let isRunning = true;
    const loop = async () => {
      for (let sent = 0, last = Date.now(); isRunning; await sleep(100)) {
        // After a stall it does not catch up: a burst would be throttled.
        const count = Math.min(500, Math.ceil((perSecond * Math.min(Date.now() - last, 500)) / 1000));
        last = Date.now();
        if (count > 0)
          await this.put(
            stream,
            Array.from({ length: count }, () => record(sent++)),
          );
      }
    };
    const done = loop();
    const stop = () => ((isRunning = false), done);
    this.#stops.push(stop);
    return stop;
  }

  /** Runs a member of a consumer group until it has printed a line that matches. */
  async readAsGroup(stream, group, line) {
    const member = this.start(["tail", stream, "--group", group, "--from", "trim-horizon", "--lines"]);
    await member.printed(line);
    await member.stop();
  }

  /** Starts a KCL 3 worker of `app-fan-out`. Returns a function that waits for a number of records, and returns all. */
  async kcl(stream) {
    const jars = await python("import amazon_kclpy; print(amazon_kclpy.__path__[0] + '/jars/*')");
    const source = resolve("../../../node/tests/kinesis/Kcl.java");
    // It runs until its input ends.
    const worker = this.start(
      ["-cp", jars, source, `http://127.0.0.1:${this.port}`, stream, "fan-out"],
      "java",
      "pipe",
    );
    const records = [];
    createInterface(worker.stdout).on("line", (line) =>
      records.push(...(/^\S+ gives .* (\S+)$/.exec(line)?.slice(1) ?? [])),
    );
    return async (count) => (
      await eventually(`KCL to process ${count} records`, () => records.length >= count),
      records
    );
  }

  /** Creates an empty lease table in a secured cluster, with boto3. */
  async createLeaseTable(name) {
    const [id, secret] = this.adminKey.split(":");
    const script = `import boto3, sys
url, ca, id, secret, name = sys.argv[1:]
tables = boto3.client("dynamodb", "us-east-1", endpoint_url=url, verify=ca, aws_access_key_id=id, aws_secret_access_key=secret)
tables.create_table(TableName=name, BillingMode="PAY_PER_REQUEST", KeySchema=[{"AttributeName": "leaseKey", "KeyType": "HASH"}],
                    AttributeDefinitions=[{"AttributeName": "leaseKey", "AttributeType": "S"}])`;
    await python(script, this.env.BRAID_ENDPOINT, join(this.directory, this.env.BRAID_CA), id, secret, name);
  }

  /** Starts a node of `braid dev` that was killed. */
  restart(node) {
    this.pids.set(node, this.start(["node", "--config", `braid-data/node-${node}.toml`]).pid);
  }

  async stop() {
    await Promise.allSettled(this.#stops.map((stop) => stop()));
    for (const child of this.#children.toReversed()) await child.stop();
    rmSync(this.directory, { recursive: true, force: true });
  }
}

/** Runs a script in the Python that has AWS's clients, and returns its output. */
async function python(script, ...args) {
  const run = async (...call) => (await promisify(execFile)(...call)).stdout.trim();
  const program = await run(resolve("../../../scripts/kinesis-clients"));
  return run(program, ["-c", script, ...args], { env: { AWS_EC2_METADATA_DISABLED: "true" } });
}

/** The first of `count` free ports. They are below the range that the kernel assigns. */
export async function freePorts(count) {
  const isFree = (port) =>
    new Promise((resolve) => {
      const server = createServer().on("error", () => resolve(false));
      server.listen(port, "127.0.0.1", () => server.close(() => resolve(true)));
    });
  return eventually("free ports", async () => {
    const first = randomInt(21_000, 21_950);
    const free = await Promise.all(Array.from({ length: count }, (_, index) => isFree(first + index)));
    return free.every(Boolean) && first;
  });
}

/** `braid dev` wants a signature's headers, and checks no key. */
function anySignature() {
  const now = new Date().toISOString().replace(/[-:]|\.\d+/g, "");
  const credential = `any/${now.slice(0, 8)}/us-east-1/kinesis/aws4_request`;
  return {
    "x-amz-date": now,
    authorization: `AWS4-HMAC-SHA256 Credential=${credential}, SignedHeaders=host, Signature=0`,
  };
}
