// Builds the native library and copies it into dist/.
//
// FELIX_PROFILE picks Cargo's profile. FELIX_NODE_LIBRARY names a library that is already built.
import { execFileSync } from "node:child_process";
import { copyFileSync } from "node:fs";

function build() {
  const profile = process.env.FELIX_PROFILE ?? "dist";
  const options = ["--locked", `--profile=${profile}`, "--message-format=json-render-diagnostics"];
  const output = execFileSync("cargo", ["build", "--package=felix-node", ...options], {
    cwd: new URL(".", import.meta.url),
    encoding: "utf8",
    maxBuffer: 2 ** 28,
    stdio: ["ignore", "pipe", "inherit"],
  });
  const messages = output.trim().split("\n").map((line) => JSON.parse(line));
  return messages.findLast((message) => message.target?.kind.includes("cdylib")).filenames[0];
}

const addon = new URL(`dist/felix.${process.platform}-${process.arch}.node`, import.meta.url);
copyFileSync(process.env.FELIX_NODE_LIBRARY ?? build(), addon);
copyFileSync(new URL("../../LICENSE", import.meta.url), new URL("dist/LICENSE", import.meta.url));
