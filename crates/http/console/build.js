/** Builds `dist/`, which the broker embeds. With `--check`, fails unless `dist/` is exactly what the sources give. */

import assert from "node:assert/strict";
import { mkdirSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { basename } from "node:path";
import { build, transform } from "esbuild";

/** For all files of the console together, before compression. */
const BYTES_MAX = 164_000;
/** Other people's pages load the widget. */
const WIDGET_BYTES_MAX = 15_000;

const target = ["chrome123", "firefox120", "safari17.5"];

const { outputFiles } = await build({
  entryPoints: [
    { in: "src/main.tsx", out: "app" },
    { in: "src/style/main.css", out: "app" },
    { in: "static/index.html", out: "index" },
    { in: "static/icon.svg", out: "icon" },
  ],
  loader: { ".html": "copy", ".svg": "copy" },
  banner: { js: `/*! Includes Preact.\n${readFileSync("node_modules/preact/LICENSE", "utf8")}*/` },
  target,
  format: "esm",
  charset: "utf8",
  bundle: true,
  minify: true,
  outdir: "dist",
  write: false,
});

const size = outputFiles.reduce((all, file) => all + file.contents.length, 0);
assert(size <= BYTES_MAX, `the console has ${size} bytes, and its limit is ${BYTES_MAX}`);

const style = await transform(readFileSync("widget/style.css"), { loader: "css", target, minify: true });
const widget = await build({
  entryPoints: [{ in: "widget/main.ts", out: "widget" }],
  define: { STYLE: JSON.stringify(style.code.trim()) },
  target,
  // Shortens the names of inner members. The widget must use no field of the API or the DOM with one of these names.
  mangleProps:
    /^(root|me|props|children|problem|isBusy|isExpired|isUncertain|userToken|reset|start|refresh|view|label|fire|draw|control|alert|expire|call|current|loadMe|change)$/,
  format: "iife",
  bundle: true,
  minify: true,
  outdir: "dist",
  write: false,
});
const widgetSize = widget.outputFiles[0]?.contents.length ?? 0;
assert(widgetSize <= WIDGET_BYTES_MAX, `the widget has ${widgetSize} bytes, and its limit is ${WIDGET_BYTES_MAX}`);
outputFiles.push(...widget.outputFiles);

mkdirSync("dist", { recursive: true });
for (const { path, contents } of outputFiles) {
  if (!process.argv.includes("--check")) writeFileSync(path, contents);
  assert(readFileSync(path).equals(contents), `dist/${basename(path)} is out of date: run "npm run build"`);
}
assert.deepEqual(readdirSync("dist").sort(), outputFiles.map(({ path }) => basename(path)).sort());
console.log(`dist matches the sources: ${size} bytes, and ${widgetSize} of the widget`);
