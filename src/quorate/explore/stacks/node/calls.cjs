// Remembers where a Node.js application has called its drivers, until those calls have their responses.
"use strict";

const { fileURLToPath } = require("url");
const { dirname } = require("path");

const FRAMES_MAX = 50;
const PARTS_MAX = 3;
const SWEEP_MIN = 128;
const FRAME = /^\s+at (?:async )?(?:(.*?) \()?((?:file:\/\/)?\/.*):(\d+):\d+\)?$/;

const senders = new Map();
let sweepAt = SWEEP_MIN;
let inherited = [];

/** Return the origin of the present call: its stack, and those of the calls that have queued its callback. */
function capture() {
  const limit = Error.stackTraceLimit;
  Reflect.set(Error, "stackTraceLimit", FRAMES_MAX);
  const error = new Error(); // V8 formats the stack only when it is read.
  Reflect.set(Error, "stackTraceLimit", limit);
  return [error, ...inherited].slice(0, PARTS_MAX);
}

/** Return a callback that continues the present stack. A pool may call it from another request's `release`. */
function carry(callback) {
  const origin = capture();
  return function carriedCallback(...args) {
    const outer = inherited;
    inherited = origin;
    try {
      return callback.apply(this, args);
    } finally {
      inherited = outer;
    }
  };
}

/**
 * Watch a connection or a single call.
 *
 * `unanswered` returns its commands, each with an `origin`, and with the `socket` and the `words` that are known.
 * `isOver` says whether it can be forgotten until it is watched again.
 */
function watch(key, service, unanswered, isOver = () => unanswered().length === 0) {
  if (senders.size >= sweepAt) {
    senders.forEach((sender, other) => sender.isOver() && senders.delete(other));
    sweepAt = SWEEP_MIN + 2 * senders.size;
  }
  senders.set(key, { service, unanswered, isOver });
}

/** Return the frames of each call that may have sent a statement. See `Statement` in ../frames.py. */
function stacksOf(statement) {
  const all = [...senders.values()].filter((sender) => sender.service === statement.service);
  let calls = all.flatMap((sender) => sender.unanswered()).filter((call) => mayHaveSent(call, statement));
  const prefer = (test) => (calls = calls.some(test) ? calls.filter(test) : calls);
  prefer((call) => call.socket && statement.port);
  prefer((call) => call.words && JSON.stringify(call.words.slice(1).map(String)) === JSON.stringify(statement.values));
  return calls.map((call) => framesOf(call.origin || []));
}

function mayHaveSent({ socket, words }, { port, operation, subject }) {
  if (socket && port && socket.localPort !== port) return false;
  if (!words) return Boolean(socket && port);
  const [name, ...values] = words.map(String);
  // A driver may put a prefix before a key. EXEC has the keys of the commands before it.
  const hasSubject = !subject || operation === "EXEC" || values.some((value) => subject.endsWith(value));
  return name.toUpperCase() === operation.toUpperCase() && hasSubject;
}

/** Read the stacks as text, because Node.js and tools such as ts-node apply their source maps only to that. */
function framesOf(origin) {
  const frames = [];
  for (const error of origin) {
    const lines = String(error.stack).split("\n");
    const end = lines.findIndex((line) => line.includes("carriedCallback") && line.includes(__filename));
    for (const [, name, place, line] of lines.slice(0, end < 0 ? undefined : end).map((text) => FRAME.exec(text) || [])) {
      const file = place && place.startsWith("file:") ? fileURLToPath(place) : place;
      if (file && dirname(file) !== __dirname) frames.push([file, Number(line), name || "<anonymous>"]);
    }
    if (end < 0) break;
  }
  return frames;
}

module.exports = { capture, carry, stacksOf, watch };
