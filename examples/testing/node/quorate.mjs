// Gives a node:test test a Quorate cluster and its fault rules. Copy it into your project.
// It needs the command quorate on the PATH.
import { spawn } from "node:child_process";
import { once } from "node:events";

// The script prints the cluster's variables, and then waits for the end of its input. The kernel closes that pipe
// when this process ends, so the cluster is removed even after SIGKILL.
const SCRIPT = "env -0; printf '\\0'; exec cat";

/**
 * Starts a cluster with the options of `quorate run`, and removes it at the end of the test `t`.
 * Under `quorate run`, it ignores the options and returns that command's cluster.
 */
export async function start(t, ...options) {
  const { env, stop } = process.env.QUORATE_FAULTS_URL ? { env: process.env } : await run(options);
  const rules = [];

  async function send(method, path, body) {
    const headers = { Authorization: `Bearer ${env.QUORATE_FAULTS_TOKEN}` };
    const response = await fetch(env.QUORATE_FAULTS_URL + path, { method, headers, body: JSON.stringify(body) });
    const result = await response.json();
    if (!response.ok) throw new Error(result.error);
    return result;
  }

  t.after(() => Promise.all(rules.map(({ id }) => send("DELETE", `/rules?id=${id}`))).finally(stop));
  return {
    env,
    /** Adds a fault rule until the end of the test. The test fails if the rule has not fired by then. */
    addRule: async (rule) => rules.push(await send("POST", "/rules", rule)),
  };
}

async function run(options) {
  const words = ["run", ...options, "--", "sh", "-c", SCRIPT];
  const child = spawn("quorate", words, { stdio: ["pipe", "pipe", "inherit"] });
  await once(child, "spawn");
  const exited = once(child, "exit");
  let text = "";
  for await (const chunk of child.stdout.setEncoding("utf8")) {
    if ((text += chunk).endsWith("\0\0")) {
      const env = Object.fromEntries(text.slice(0, -2).split("\0").map((entry) => entry.split(/=(.*)/s, 2)));
      return { env, stop: () => (child.stdin.end(), exited) };
    }
  }
  throw new Error(`quorate run exited with ${(await exited)[0]}`);
}
