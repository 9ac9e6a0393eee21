/** Builds `dist/`, which the broker embeds. With `--check`, fails unless `dist/` is exactly what the sources give. */

import assert from "node:assert/strict";
import { mkdirSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { basename } from "node:path";
import { build } from "esbuild";

/** For all files together, before compression. */
const BYTES_MAX = 150_000;

const { outputFiles } = await build({
  entryPoints: [
    { in: "src/main.tsx", out: "app" },
    { in: "src/style/main.css", out: "app" },
    { in: "static/index.html", out: "index" },
    { in: "static/icon.svg", out: "icon" },
  ],
  loader: { ".html": "copy", ".svg": "copy" },
  banner: { js: `/*! Includes Preact.\n${readFileSync("node_modules/preact/LICENSE", "utf8")}*/` },
  target: ["chrome123", "firefox120", "safari17.5"],
  format: "esm",
  bundle: true,
  minify: true,
  outdir: "dist",
  write: false,
});

const size = outputFiles.reduce((all, file) => all + file.contents.length, 0);
assert(size <= BYTES_MAX, `the console has ${size} bytes, and its limit is ${BYTES_MAX}`);
mkdirSync("dist", { recursive: true });
for (const { path, contents } of outputFiles) {
  if (!process.argv.includes("--check")) writeFileSync(path, contents);
  assert(readFileSync(path).equals(contents), `dist/${basename(path)} is out of date: run "npm run build"`);
}
assert.deepEqual(readdirSync("dist").sort(), outputFiles.map(({ path }) => basename(path)).sort());
console.log(`dist matches the sources: ${size} bytes`);
