// Runs the search worker of a built site as a browser does, and prints the pages that each query finds, best first.
// Usage: node site_search.js SITE QUERY...
const fs = require("node:fs");
const path = require("node:path");
const vm = require("node:vm");

const [site, ...queries] = process.argv.slice(2);
const folder = path.join(site, "assets/javascripts/workers");
const script = fs.readdirSync(folder).find((name) => /^search\..*\.min\.js$/.test(name));

let onMessage, respond;
globalThis.self = globalThis;
globalThis.addEventListener = (_, listener) => (onMessage = listener);
globalThis.postMessage = (message) => respond(message);
vm.runInThisContext(fs.readFileSync(path.join(folder, script), "utf8"));

function request(type, data) {
  return new Promise((resolve) => {
    respond = resolve;
    onMessage({ data: { type, data } });
  });
}

async function main() {
  const [SETUP, QUERY] = [0, 2];
  const index = JSON.parse(fs.readFileSync(path.join(site, "search/search_index.json"), "utf8"));
  await request(SETUP, { ...index, options: { suggest: false } });
  const found = {};
  for (const query of queries) {
    const { data } = await request(QUERY, query);
    found[query] = data.items.map(([best]) => best.location.split("#")[0]);
  }
  console.log(JSON.stringify(found));
}

main();
