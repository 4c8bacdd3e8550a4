// Compiles the package. npm runs this when it packs the package, or installs it from a folder.

const { spawnSync } = require("node:child_process");
const { existsSync } = require("node:fs");
const { join } = require("node:path");

/** @returns {string | undefined} The compiler's path, if the development dependencies are installed. */
function findCompiler() {
  try {
    require.resolve("@types/node/package.json");
    return require.resolve("typescript/bin/tsc");
  } catch {
    return undefined;
  }
}

const compiler = findCompiler();
if (compiler) {
  process.exitCode = spawnSync(process.execPath, [compiler, "--project", __dirname], { stdio: "inherit" }).status ?? 1;
} else if (existsSync(join(__dirname, "dist", "index.js")) && process.env.npm_lifecycle_event === "prepare") {
  console.warn("highwater-client: TypeScript is not installed, so the existing build is used");
} else {
  // npm does not install the development dependencies of a folder.
  console.error(`highwater-client is not built: run \`npm install --include=dev\` in ${__dirname}, then try again`);
  process.exitCode = 1;
}
