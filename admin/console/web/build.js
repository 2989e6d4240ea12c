// Builds the pages into ../dist, which the crate embeds, or into the directory given as the argument.

import { cpSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { build } from "esbuild";

const outdir = process.argv[2] ?? "../dist";
rmSync(outdir, { recursive: true, force: true });
cpSync("static", outdir, { recursive: true });
await build({
  entryPoints: { app: "src/main.tsx" },
  outdir,
  bundle: true,
  minify: true,
  format: "esm",
  target: ["chrome123", "firefox124", "safari17.5"],
  banner: { js: "/*! Third-party licenses: /licenses.txt */" },
});

const { dependencies } = JSON.parse(readFileSync("package.json", "utf8"));
const license = ([name, version]) => `${name} ${version}\n\n${readFileSync(`node_modules/${name}/LICENSE`, "utf8")}`;
writeFileSync(`${outdir}/licenses.txt`, Object.entries(dependencies).map(license).join("\n\n"));
