// A cluster with something on every page, and a tour of the pages. For the accessibility test and for screenshots.

import { writeFileSync } from "node:fs";
import { button, shows } from "./browser.js";
import { createFarm } from "./farm.js";
import { keysIn } from "./records.js";

/** `scale` multiplies the write limit and the load. At 1, a shard has its default limit. */
export async function populate(cluster, scale) {
  const braid = (line) => cluster.braid(...line.split(" "));
  await braid(`stream create clicks --shards 3 --write-records ${1000 * scale} --tag team=web --tag env=production`);
  await braid("stream create orders --shards 2 --retention 7d --tag team=billing");
  await braid("stream create sensors --on-demand");
  await createFarm(cluster);
  await cluster.braid(
    ..."query create means --stream soil --tumble 3s --late 1s --into soil-means --no-wait".split(" "),
    "SELECT window_start, bed, avg(moisture) AS moisture\nFROM soil\nGROUP BY ALL",
  );
  await cluster.braid("schema", "set", "soil", "bed string, moisture double");
  writeFileSync(`${cluster.directory}/beds.csv`, "bed,crop\nnorth,kale\n");
  await braid("reference set beds beds.csv");
  cluster.offer("soil", 10, (n) => {
    const [bed, level] = [["north", "south", "west"][n % 3], 16 + 12 * (n % 3)];
    return [bed, JSON.stringify({ bed, moisture: Math.round(10 * level + 50 * Math.sin(n / 90 + level)) / 10 })];
  });
  for (const step of ["split clicks 1", "split clicks 0", "merge clicks 6 3", "split clicks 2", "split clicks 7"]) {
    await braid(`shard ${step}`);
  }

  const shardLoads = [
    [0, 1 / 6, 170],
    [1 / 6, 1 / 3, 420],
    [1 / 3, 1 / 2, 680],
    [1 / 2, 2 / 3, 1400],
    [2 / 3, 5 / 6, 330],
    [5 / 6, 1, 110],
  ];
  for (const [start, end, perSecond] of shardLoads) {
    const keys = keysIn(start, end, 40);
    const click = (n) => {
      const user = keys[Math.floor(((n * 0.618034) % 1) ** 1.5 * keys.length)];
      const path = ["/", "/search", "/cart", "/checkout"][n % 4];
      return [user, JSON.stringify({ user, path, ms: 20 + ((n * 37) % 400), cached: n % 3 === 0 })];
    };
    cluster.offer("clicks", perSecond * scale, click);
  }

  await cluster.put("orders", [
    ["ann", "order 17: not JSON"],
    ["bob", '{"order": 18, "total":'],
  ]);
  cluster.offer("orders", 20, (n) => [`customer-${n % 50}`, JSON.stringify({ order: 19 + n, total: 5 + (n % 90) })]);
  await braid(`delivery create lake --stream orders --to file://${cluster.directory}/lake --every 1s`);
  await braid("trigger create notify --stream orders --function notify --no-wait");
  await braid("thing create pump valve --attribute site=north");
  await cluster.braid(
    "rule",
    "create",
    "readings",
    "SELECT *, topic(2) AS id FROM 'farm/+/temp'",
    "--stream",
    "sensors",
  );
  cluster.start(["tail", "orders", "--group", "billing", "--member", "billing-1"]);
  await cluster.readAsGroup("orders", "audit", /total/);
}

const presses =
  (awaited, ...buttons) =>
  async (page) => {
    for (const name of buttons) await button(page, name).click();
    await page.locator(awaited).waitFor();
  };

const opens = (name) => presses("dialog .command", name);

const runs = (query) => async (page) => {
  await page.getByRole("textbox", { name: "Query" }).fill(query);
  await button(page, "Run").click();
  await page.locator(".result-chart").waitFor();
};

/** Each view: its name, its URL, a text that shows when it is complete, and what to do then. */
export const TOUR = [
  ["cluster", "/", "Safe to stop"],
  ["streams", "/streams", /\d%/],
  ["create", "/streams", "clicks", (page) => button(page, "Create stream").click()],
  ["stream", "/stream?stream=clicks", "A split would help"],
  ["split", "/stream?stream=clicks", "A split would help", opens("Split")],
  ["merge", "/stream?stream=clicks", "A split would help", opens("Merge")],
  ["scale", "/stream?stream=clicks", "Hot keys", opens("Scale")],
  ["retention", "/stream?stream=orders", "Leader", opens("Retention")],
  ["delete", "/stream?stream=orders", "Leader", opens("Delete")],
  ["tail", "/stream/records?stream=clicks", "/checkout", (page) => button(page, "Pause").click()],
  ["search", "/stream/records?stream=orders&from=2020-01-01&key=customer-7&view=raw", "match"],
  ["record", "/stream/records?stream=clicks&from=oldest", "/checkout", openRecord],
  ["no-records", "/stream/records?stream=sensors", "Waiting for records"],
  ["put", "/stream/records?stream=sensors", "Waiting for records", opens("Put a record")],
  ["sql", "/sql", "Records per minute"],
  ["sql-bars", "/sql", "Each stream", runs("SELECT path, avg(ms), max(ms) FROM clicks GROUP BY 1 ORDER BY 1")],
  [
    "sql-lines",
    "/sql",
    "Each stream",
    runs("SELECT date_trunc('second', _arrival) AS time, sum(total) FROM orders GROUP BY 1"),
  ],
  ["schemas", "/schemas", "beds"],
  ["schema", "/schema?name=soil", "moisture"],
  ["reference", "/reference?name=beds", "crop"],
  ["dashboards", "/dashboards", "farm"],
  ["dashboard", "/dashboard?name=farm", "driest"],
  ["range", "/dashboard?name=farm", "driest", presses("dialog", "From and until…")],
  ["edit-chart", "/dashboard?name=farm", "driest", openChartOptions],
  ["chart", "/stream/records?stream=soil", "north", presses(".u-over", "moisture")],
  ["consumers", "/consumers", "audit"],
  ["consumer", "/consumer?stream=orders&name=billing&kind=group", "Shard 1"],
  ["reset", "/consumer?stream=orders&name=billing&kind=group", "billing-1", opens("Reset")],
  ["pipelines", "/pipelines", "Waiting"],
  ["pipeline", "/pipeline?kind=delivery&name=lake", "order 17"],
  ["query", "/pipeline?kind=query&name=means", "soil-means"],
  ["alert", "/pipeline?kind=alert&name=dry", "dry-beds"],
  ["edit-query", "/pipeline?kind=query&name=means", "soil-means", presses(".preview", "Edit", "Preview")],
  ["create-delivery", "/pipelines", "lake", presses("dialog", "Create delivery")],
  ["create-trigger", "/pipelines", "lake", presses("dialog", "Create trigger")],
  ["create-thing", "/devices", "site=north", presses("dialog", "Create thing")],
  ["devices", "/devices", "site=north"],
  ["device", "/device?name=pump", "Its own topics"],
  ["no-pipelines", "/stream/pipelines?stream=sensors", "No deliveries"],
  ["missing", "/stream?stream=missing", "no stream"],
];

export async function visit(page, [, url, text, act]) {
  await page.goto(url);
  await shows(page, text);
  await act?.(page);
  await page.locator(".loading").first().waitFor({ state: "detached" });
}

async function openChartOptions(page) {
  await button(page, "Edit").last().click();
  await page.getByText("Unit, thresholds and size").click();
}

async function openRecord(page) {
  await page.locator(".fields a").first().click();
  await page.locator(".payload").waitFor();
}
