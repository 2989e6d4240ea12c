// The streams and the dashboard of docs/examples/farm, and a sensor that speaks MQTT.

import { execFile } from "node:child_process";
import { resolve } from "node:path";
import { promisify } from "node:util";
import { eventually } from "./cluster.js";

export const FARM_FILE = resolve("../../../docs/examples/farm/dashboard.json");

const run = promisify(execFile);

export async function createFarm(cluster) {
  const alert = "alert create dry --stream soil --by bed --resolve-after 4s --into dry-beds --no-wait --when";
  await cluster.braid("stream", "create", "soil");
  await cluster.braid(...alert.split(" "), "moisture < 20");
  await cluster.braid("dashboard", "import", "farm", FARM_FILE);
}

/** Returns a function that publishes a moisture with mosquitto's client. */
export async function createSensor(cluster) {
  await run(resolve("../../../scripts/pipeline-tools"), ["mqtt"]);
  await cluster.braid(
    "rule",
    "create",
    "soil",
    "SELECT topic(2) AS bed, moisture FROM 'farm/+/soil'",
    "--stream",
    "soil",
  );
  await cluster.braid("thing", "create", "north");
  const flags = `-h localhost -p ${cluster.port + 5} --cafile devices-ca.pem --cert north.pem --key north.key -i north -q 1`;
  const publish = (moisture) =>
    run("mosquitto_pub", [...flags.split(" "), "-t", "farm/north/soil", "-m", JSON.stringify({ moisture })], {
      cwd: cluster.directory,
    });
  await eventually(
    "the rule",
    async () => (await publish(1).catch(() => false)) && cluster.braid("get", "soil", "--lines"),
  );
  return publish;
}
