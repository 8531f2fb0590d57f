// Reports the calls of a Node.js process to `quorate explore`, which preloads this module through NODE_OPTIONS.
//
// It runs in the project's own Node.js, which may be as old as version 12. Its socket does not keep the process alive.
"use strict";

const { unlinkSync } = require("fs");
const { createServer } = require("net");
const { stacksOf } = require("./calls.cjs");

const folder = process.env.QUORATE_STACKS;
let server;

function answer(client) {
  let question = "";
  client.on("error", () => {}); // The search has stopped waiting.
  client.setEncoding("utf8").on("data", (text) => {
    question += text;
    if (!question.endsWith("\n")) return;
    try {
      client.end(JSON.stringify(stacksOf(JSON.parse(question))));
    } catch (error) {
      client.end(); // A driver has other fields in this version.
    }
  });
}

/** Only a process with a driver listens. One that merely starts the app may be blocked, and could not answer. */
function serve() {
  if (server) return;
  const path = `${folder}/${process.pid}.node`;
  try {
    unlinkSync(path); // An earlier process had the same id.
  } catch (error) {
    // There was none.
  }
  // Without `exclusive`, a worker of `cluster` would let the primary process listen.
  server = createServer(answer).on("error", () => {}); // The findings will have no source lines.
  server.listen({ path, exclusive: true }).unref();
}

if (folder && require("worker_threads").isMainThread) require("./drivers.cjs").install(serve);
