// Writes dist/ (or the directory given as argument). The same sources and lock file give the same bytes.
//
// Each library becomes one minified file that begins with its licence. Our own code is not minified.

import { createHash } from "node:crypto";
import { cpSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { basename, join, resolve } from "node:path";
import process from "node:process";
import { gzipSync } from "node:zlib";
import { build } from "esbuild";

const FIRST_LOAD_LIMIT = 300_000;

/** The chunks of libraries, with the imports that each one serves. */
const LIBRARIES = {
  preact: ["preact", "preact/hooks", "preact/jsx-runtime", "@preact/signals"],
  lucide: ["lucide-preact"],
  diff: ["diff"],
  novnc: ["@novnc/novnc"],
  uplot: ["uplot"],
  uqr: ["uqr"],
  xterm: ["@xterm/xterm", "@xterm/addon-fit"],
};

const root = import.meta.dirname;
const out = process.argv[2] ? resolve(process.argv[2]) : join(root, "dist");
const read = (...path) => readFileSync(join(root, ...path), "utf8");
const common = {
  absWorkingDir: root,
  bundle: true,
  format: "esm",
  target: "es2022",
  write: false,
  metafile: true,
  legalComments: "none",
};

/** The contents of dist/assets, by file name. */
const assets = new Map();
/** The file in dist/assets that serves an import. */
const served = new Map();

function addAsset(name, extension, text) {
  const file = `${name}-${createHash("sha256").update(text).digest("hex").slice(0, 8)}.${extension}`;
  assets.set(file, text);
  return file;
}

const importLibraries = {
  name: "libraries",
  setup(build) {
    build.onResolve({ filter: /^[^./]/ }, ({ path }) =>
      served.has(path) ? { path: `./${served.get(path)}`, external: true } : undefined,
    );
  },
};

function licence(name, version) {
  const file = (path) => read("node_modules", name, path).replaceAll("\r", "").trim();
  if (name !== "@novnc/novnc") return file("LICENSE");
  // The MPL asks where the source is. The DES code has its notices only in its first comment.
  return [
    `The unmodified source is at https://www.npmjs.com/package/${name}/v/${version}`,
    ...["LICENSE.txt", "AUTHORS", "docs/LICENSE.MPL-2.0", "vendor/pako/LICENSE"].map(file),
    /\/\*(.*?)\*\//s
      .exec(file("core/crypto/des.js"))[1]
      .replace(/^ \* ?/gm, "")
      .trim(),
  ]
    .join("\n\n")
    .replaceAll("*/", "* /");
}

/** A comment with the licence of each package that the input files belong to. */
function notices(inputs) {
  const packages = new Set(inputs.flatMap((path) => /node_modules\/((?:@[^/]+\/)?[^/]+)/.exec(path)?.[1] ?? []));
  return [...packages]
    .sort()
    .map((name) => {
      const { version } = JSON.parse(read("node_modules", name, "package.json"));
      return `/*! ${name} ${version}\n\n${licence(name, version)}\n*/\n`;
    })
    .join("");
}

/** Re-exports the icons that the sources import. The whole set is larger than the first load may be. */
function usedIcons() {
  const names = readdirSync(join(root, "src"), { recursive: true })
    .filter((path) => /\.tsx?$/.test(path))
    .flatMap((path) => [...read("src", path).matchAll(/import \{([^}]*)\} from "lucide-preact"/g)])
    .flatMap((found) => found[1].split(","))
    .map((name) => name.trim().split(/\s/)[0])
    .filter((name) => name && name !== "type");
  return `export { ${[...new Set(names)].sort().join(", ")} } from "lucide-preact";`;
}

function libraryEntry(specifier) {
  if (specifier === "lucide-preact") return usedIcons();
  if (specifier === "diff") return 'export { structuredPatch } from "diff";';
  if (["uplot", "@novnc/novnc"].includes(specifier)) return `export { default } from "${specifier}";`;
  return `export * from "${specifier}";`;
}

for (const [name, specifiers] of Object.entries(LIBRARIES)) {
  const stdin = { contents: specifiers.map(libraryEntry).join("\n"), resolveDir: root };
  const built = await build({ ...common, stdin, minify: true, plugins: [importLibraries] });
  const file = addAsset(`lib-${name}`, "js", notices(Object.keys(built.metafile.inputs)) + built.outputFiles[0].text);
  for (const specifier of specifiers) served.set(specifier, file);
}

const app = await build({
  ...common,
  entryPoints: { app: "src/main.tsx" },
  outdir: "assets",
  splitting: true,
  entryNames: "[name]-[hash]",
  plugins: [importLibraries],
});
const outputs = app.metafile.outputs;
const entry = Object.keys(outputs).find((path) => outputs[path].entryPoint === "src/main.tsx");
for (const file of app.outputFiles) {
  if (file.path.endsWith(".js")) assets.set(basename(file.path), file.text);
}

// The entry's style sheet also has the styles of the chunks that are loaded on demand.
const sheet = outputs[entry].cssBundle;
const css = app.outputFiles.find((file) => basename(file.path) === basename(sheet)).text;
const style = addAsset("app", "css", notices(Object.keys(outputs[sheet].inputs)) + css);

const scripts = new Set([entry]);
for (const path of scripts) {
  for (const { kind, path: next } of outputs[path]?.imports ?? []) {
    if (kind === "import-statement") scripts.add(next);
  }
}
const [main, ...preloaded] = [...scripts].map((path) => basename(path));
const tags = [
  `<link rel="stylesheet" href="/assets/${style}" />`,
  ...preloaded.map((file) => `<link rel="modulepreload" href="/assets/${file}" />`),
  `<script type="module" src="/assets/${main}"></script>`,
];
const page = read("src/index.html").replace("<!-- assets -->", tags.join("\n    "));

const firstLoad = [page, ...[style, main, ...preloaded].map((file) => assets.get(file))]
  .map((text) => gzipSync(text).length)
  .reduce((sum, size) => sum + size);
if (firstLoad > FIRST_LOAD_LIMIT) {
  throw new Error(`The first load is ${firstLoad} bytes gzipped, over ${FIRST_LOAD_LIMIT}. Load more with import().`);
}

rmSync(join(out, "assets"), { recursive: true, force: true });
mkdirSync(join(out, "assets"), { recursive: true });
cpSync(join(root, "public"), out, { recursive: true });
writeFileSync(join(out, "index.html"), page);
for (const [file, text] of assets) writeFileSync(join(out, "assets", file), text);
process.stdout.write(`First load: ${Math.ceil(firstLoad / 1000)} kB gzipped\n`);
