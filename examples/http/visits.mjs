// Increments a counter three times at once, by compare-and-swap. Run it beside the member's `data` directory.
//
// `fetch` takes a client certificate from a dispatcher, which is an `Agent` of the package undici. Node.js contains
// that package, but does not export it. The first lines get the class without installing anything, by a name that
// Node.js does not document. After `npm install undici`, write `import { Agent, fetch } from "undici"` instead.

import { readFileSync } from "node:fs";

await fetch("data:,"); // loads undici
const [name] = [2, 1].map((n) => Symbol.for(`undici.globalDispatcher.${n}`)).filter((each) => globalThis[each]);
const Agent = globalThis[name].constructor;

const [ca, cert, key] = ["ca.crt", "client.crt", "client.key"].map((file) => readFileSync(`data/pki/${file}`));
const dispatcher = new Agent({ connect: { ca, cert, key } });

async function increment(counter) {
  const url = `https://127.0.0.1:2379/kv?key=${encodeURIComponent(counter)}`;
  for (;;) {
    const read = await fetch(url, { dispatcher });
    const text = await read.text();
    if (!read.ok && read.status !== 404) throw new Error(text);
    const headers = read.ok ? { "If-Match": read.headers.get("ETag") } : { "If-None-Match": "*" };
    const count = read.ok ? Number(text) + 1 : 1;
    const write = await fetch(url, { dispatcher, method: "PUT", headers, body: String(count) });
    const problem = await write.text();
    if (write.ok) return count;
    if (write.status !== 412) throw new Error(problem);
  }
}

const counts = await Promise.all([increment("visits"), increment("visits"), increment("visits")]);
console.log(counts.sort().join(" "));
