import http from "node:http";

const url = `http://127.0.0.1:${process.argv[2]}`;
const agent = new http.Agent({ maxSockets: 1, keepAlive: true });
const read = (done) => (response) => response.resume().on("end", done);
await Promise.all([
  fetch(`${url}/mark_get`),
  fetch(new Request(`${url}/mark_post?a=1`, { method: "POST", body: "a" })),
  new Promise((done) => http.get(`${url}/mark_first`, { agent }, read(done))),
  new Promise((done) => http.get(`${url}/mark_waits_for_socket`, { agent }, read(done))),
]);
