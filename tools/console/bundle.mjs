// Writes vendor/codemirror/ and its licence from the versions in package-lock.json. With --check, only compares them.
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { build } from "esbuild";

const VENDOR = "../../twistedkv/console/static/vendor";

const { outputFiles, metafile } = await build({
  entryPoints: ["bundled/editor.js", "bundled/parsers.js"],
  outdir: `${VENDOR}/codemirror`,
  chunkNames: "shared",
  format: "esm",
  bundle: true,
  splitting: true,
  minify: true,
  preserveSymlinks: true, // the result must not depend on where node_modules is
  metafile: true,
  write: false,
});

const folders = Object.keys(metafile.inputs).flatMap((path) => path.match(/.*node_modules\/(@[^/]+\/)?[^/]+/)?.[0] ?? []);
const licences = [...new Set(folders)].sort().map((folder) => {
  const { name, version } = JSON.parse(readFileSync(`${folder}/package.json`, "utf8"));
  return `${name} ${version}\n\n${readFileSync(`${folder}/LICENSE`, "utf8").trim()}\n`;
});

mkdirSync(`${VENDOR}/codemirror`, { recursive: true });
for (const { path, text } of [...outputFiles, { path: `${VENDOR}/codemirror.LICENSE`, text: licences.join("\n---\n\n") }]) {
  if (!process.argv.includes("--check")) {
    writeFileSync(path, text);
  } else if (readFileSync(path, "utf8") !== text) {
    console.error(`${path} is outdated. Run \`make vendor\`.`);
    process.exitCode = 1;
  }
}
