// Bundles src/ into dist/, and appends the licences of the bundled packages to the script.
import { appendFileSync, copyFileSync, readdirSync, readFileSync } from "node:fs";
import { build } from "esbuild";

const read = (path: string): string => readFileSync(path, "utf8");

/** Returns a package's licence file or, for an Apache-licensed package without one, the notices in its sources. */
function notice(directory: string, sources: string[]): string {
  const { name, version, license } = JSON.parse(read(`${directory}/package.json`)) as Record<
    "name" | "version" | "license",
    string
  >;
  const file = readdirSync(directory).find((entry) => /^licen[cs]e/i.test(entry));
  const headers = new Set(sources.flatMap((source) => /^\/\/ Copyright.*\n(?:\/\/.*\n)*/.exec(read(source)) ?? []));
  if (!file && !(license.includes("Apache-2.0") && headers.size)) throw new Error(`${name} has no licence text`);
  return `${name} ${version}, ${license}\n\n${file ? read(`${directory}/${file}`) : [...headers].join("\n")}`;
}

const { metafile } = await build({
  entryPoints: [
    { in: "src/main.tsx", out: "console" },
    { in: "src/styles/console.css", out: "console" },
  ],
  outdir: "dist",
  bundle: true,
  minify: true,
  format: "esm",
  target: "es2023",
  legalComments: "none",
  metafile: true,
});
const inputs = Object.keys(metafile.inputs).sort();
const packages = new Set(inputs.flatMap((input) => /^.*node_modules\/(?:@[^/]+\/)?[^/]+/.exec(input) ?? []));
const notices = [...packages].map((path) =>
  notice(
    path,
    inputs.filter((input) => input.startsWith(`${path}/`)),
  ),
);
const licences = [...notices, read("LICENSE")].join("\n----\n\n").replaceAll("*/", "* /");
appendFileSync("dist/console.js", `/*! Licences of the packages in console.js and console.css\n\n${licences}*/\n`);
for (const file of ["index.html", "icon.svg"]) copyFileSync(`src/${file}`, `dist/${file}`);
