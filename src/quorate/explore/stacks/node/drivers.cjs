// Observes the drivers of Node.js. This is the only file that knows their private fields.
//
// A driver often writes to its socket long after the application's call, and from another request's stack. So the stack
// is taken when the driver accepts a command. Arguments, results and errors pass through, and no promise gets a handler,
// because that would hide an unhandled rejection. If a version has other fields, its statements get no lines.
"use strict";

const { inspect } = require("util");
const { capture, carry, watch } = require("./calls.cjs");

const origins = new WeakMap();

/** Replace a method by one that also calls `before(args)` and `after(self, args, result)`. */
function observe(owner, name, { before, after }) {
  if (!Object.prototype.hasOwnProperty.call(owner, name)) return;
  owner[name] = new Proxy(owner[name], {
    apply(method, self, args) {
      if (before) attempt(() => before(args));
      const result = Reflect.apply(method, self, args);
      if (after) attempt(() => after(self, args, result));
      return result;
    },
  });
}

function attempt(action) {
  try {
    action();
  } catch (error) {
    // The statement gets no line.
  }
}

/** Note a command's origin, unless the driver is only sending it again or taking it from a queue. */
function tag(command) {
  if (!origins.has(command)) origins.set(command, capture());
}

function isPending(promise) {
  return /^[^{]*\{\s*<pending>/.test(inspect(promise, { depth: 0, customInspect: false, maxStringLength: 0 }));
}

/** Watch a call whose connection is unknown, until its promise is settled. */
function watchPromise(promise, service, words) {
  const call = { origin: capture(), words };
  watch(promise, service, () => (isPending(promise) ? [call] : []));
}

const tagsCommand = { before: ([command]) => tag(command) };
const carriesCallback = {
  before(args) {
    if (typeof args[0] === "function") args[0] = carry(args[0]);
  },
};

function pg(module) {
  const active = (client) => ("_activeQuery" in client ? client._activeQuery : client.activeQuery);
  const queued = (client) => client._queryQueue || client.queryQueue;
  observe(module.exports.prototype, "query", {
    after(client) {
      if (client.pipeline) return; // Several statements are then on their way.
      tag(queued(client).slice(-1)[0] || active(client));
      const unanswered = () => [active(client)].filter(Boolean).map(sentOn(client.connection.stream));
      watch(client, "postgres", unanswered, () => !active(client) && queued(client).length === 0);
    },
  });
}

function mysql2(module) {
  observe(module.exports.prototype, "addCommand", {
    ...tagsCommand,
    after(connection) {
      if (connection.config.pipelining) return;
      watch(connection, "mysql", () => [connection._command].filter(Boolean).map(sentOn(connection.stream)));
    },
  });
}

function sentOn(socket, wordsOf = () => undefined) {
  return (command) => ({ origin: origins.get(command), socket, words: wordsOf(command) });
}

function ioredis(module) {
  observe(module.exports.default.prototype, "sendCommand", {
    ...tagsCommand,
    after(client) {
      if (!client.commandQueue) return; // This is a pipeline, which passes its commands on to a client.
      const commands = () => client.commandQueue.toArray().map((item) => item.command);
      watch(client, "redis", () => commands().map(sentOn(client.stream, ({ name, args }) => [name, ...args])));
    },
  });
}

function nodeRedisBefore4(module) {
  observe(module.exports.RedisClient.prototype, "internal_send_command", {
    ...tagsCommand,
    after(client) {
      const wordsOf = ({ command, args }) => [command, ...args];
      watch(client, "redis", () => client.command_queue.toArray().map(sentOn(client.stream, wordsOf)));
    },
  });
}

function nodeRedis(module) {
  observe(module.exports.default.prototype, "addCommand", {
    after: (queue, [words], promise) => watchPromise(promise, "redis", words),
  });
  observe(module.exports.default.prototype, "addBatch", {
    after: (queue, [batch], promises) => batch.forEach(({ args }, at) => watchPromise(promises[at], "redis", args)),
  });
}

function kafkajs(module) {
  const sends = {
    after(producer, [batch], promise) {
      watchPromise(promise, "kafka", ["Produce", ...(batch.topicMessages || [batch]).map(({ topic }) => topic)]);
    },
  };
  observe(module, "exports", {
    after: (self, args, producer) => ["send", "sendBatch"].forEach((name) => observe(producer, name, sends)),
  });
}

const ADAPTERS = [
  [/\/node_modules\/pg\/lib\/client\.js$/, pg],
  [/\/node_modules\/pg-pool\/index\.js$/, (module) => observe(module.exports.prototype, "connect", carriesCallback)],
  [/\/node_modules\/mysql2\/lib\/(base\/)?connection\.js$/, mysql2],
  [
    /\/node_modules\/mysql2\/lib\/(base\/)?pool\.js$/,
    (module) => observe(module.exports.prototype, "getConnection", carriesCallback),
  ],
  [/\/node_modules\/ioredis\/built\/(Redis|redis\/index|[Pp]ipeline)\.js$/, ioredis],
  [/\/node_modules\/redis\/index\.js$/, nodeRedisBefore4],
  [/\/node_modules\/@redis\/client\/dist\/lib\/client\/commands-queue\.js$/, nodeRedis],
  [/\/node_modules\/kafkajs\/src\/producer\/messageProducer\.js$/, kafkajs],
];

function pathOf(url) {
  return decodeURIComponent(new URL(url, "http://host").pathname);
}

/** `onUse` is called whenever the process may be about to send its first statement. */
function install(onUse) {
  // These drivers are CommonJS modules, so an `import` loads them in this way too.
  observe(require("module").prototype, "load", {
    after(module, [file]) {
      for (const [, adapt] of ADAPTERS.filter(([pattern]) => pattern.test(file))) {
        onUse();
        adapt(module);
      }
    },
  });
  observe(global, "fetch", {
    before: onUse,
    after(self, [resource, options], promise) {
      const method = (options && options.method) || resource.method || "GET";
      watchPromise(promise, "http", [method, pathOf(resource.url || resource)]);
    },
  });
  observe(require("http").Agent.prototype, "addRequest", {
    before: onUse,
    after(agent, [request]) {
      const call = { origin: capture(), words: [request.method, pathOf(request.path)] };
      watch(request, "http", () => (request.res || request.destroyed ? [] : [{ ...call, socket: request.socket }]));
    },
  });
}

module.exports = { install };
