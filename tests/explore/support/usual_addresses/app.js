// See app.py.
const { once } = require("node:events");
const http = require("node:http");
const net = require("node:net");

const words = (name) => process.env[name].split(" ");

async function connect(...address) {
  const client = net.connect(...address);
  await once(client, "connect");
  return client;
}

async function call(store, ...command) {
  store.write(`*${command.length}\r\n` + command.map((word) => `$${word.length}\r\n${word}\r\n`).join(""));
  return String((await once(store, "data"))[0]).split("\r\n")[1];
}

async function main() {
  for (const path of words("SOCKETS")) await connect(path).catch(() => {});
  for (const host of words("HOSTS")) for (const port of words("PORTS")) (await connect(Number(port), host)).destroy();
  http
    .createServer(async (_, response) => {
      const store = await connect(6379, "localhost");
      await call(store, "SET", "node", String(Number(await call(store, "GET", "node")) + 1));
      store.destroy();
      response.writeHead(204).end();
    })
    .listen(8080);
}

main();
