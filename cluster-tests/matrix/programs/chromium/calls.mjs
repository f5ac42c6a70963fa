// Makes concurrent calls from page.mjs in Chromium. The arguments are the browser's binary and the endpoint.
// bridge.py describes the input and the output.

import { once } from 'node:events';
import { createServer } from 'node:http';
import process from 'node:process';
import { createInterface } from 'node:readline';
import { build } from 'esbuild';
import { chromium } from 'playwright-core';

const [executablePath, endpoint] = process.argv.slice(2);
const bundle = await build({ entryPoints: [`${import.meta.dirname}/page.mjs`], bundle: true, write: false });

// An open node accepts the origin of a page only if it is local.
const server = createServer((_, response) => response.setHeader('Content-Type', 'text/html').end('<!doctype html>'));
await once(server.listen(0, '127.0.0.1'), 'listening');

const browser = await chromium.launch({ executablePath, args: ['--disable-gpu', '--disable-quic'] });
const page = await browser.newPage();
await page.goto(`http://127.0.0.1:${server.address().port}/?${new URLSearchParams({ endpoint })}`);
await page.addScriptTag({ content: bundle.outputFiles[0].text });

for await (const line of createInterface({ input: process.stdin })) {
  page.evaluate((call) => globalThis.perform(call), line).then(console.log);
}
await browser.close();
server.close();
