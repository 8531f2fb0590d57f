// The worker that replays a playground's moves on the documentation site, with Pyodide. scripts/learn_site.py packs its files.
// It gets { name, moves }, and posts { state } or { error }. While it starts, it also posts the number of bytes { loaded }.

const download = fetch;
let loaded = 0;

// Pyodide reports no progress, but downloads with `fetch`.
globalThis.fetch = async (target, options) => {
  const response = await download(target, options);
  if (!response.ok) {
    // Pyodide would wait for ever.
    postMessage({ error: `${response.status} ${response.url}` });
    return response;
  }
  const count = (chunk) => {
    loaded += chunk.length;
    postMessage({ loaded });
  };
  response.clone().body.pipeTo(new WritableStream({ write: count })).catch((error) => postMessage({ error: String(error) }));
  return response;
};

async function start(name) {
  const archive = fetch(`../python/${name}.zip`).then((response) => response.arrayBuffer());
  const { loadPyodide } = await import(new URL("../python/pyodide.mjs", import.meta.url).href);
  const python = await loadPyodide();
  python.unpackArchive(await archive, "zip");
  return python.runPython(`
import json, logging
from quorate.demos.playground.session import replay
logging.disable()
lambda name, moves: json.dumps(replay(name, moves))`);
}

let started;
globalThis.onmessage = async ({ data: { name, moves } }) => {
  try {
    started ??= start(name);
    postMessage({ state: JSON.parse((await started)(name, moves)) });
  } catch (error) {
    postMessage({ error: String(error) });
  }
};
