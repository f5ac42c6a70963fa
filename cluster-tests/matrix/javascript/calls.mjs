// Makes concurrent calls with one client of the JavaScript SDK, which has its defaults and therefore uses HTTP/2.
// Each line of the input is a call in JSON, and each line of the output an outcome. The data of records is text.

import process from 'node:process';
import { createInterface } from 'node:readline';
import { Kinesis } from '@aws-sdk/client-kinesis';

const credentials = { accessKeyId: 'test', secretAccessKey: 'test' };
const sdk = new Kinesis({ endpoint: process.argv[2], region: 'us-east-1', credentials });

/** @type {(key: string, value: any) => unknown} */
const toBytes = (key, value) => (key === 'Data' ? new TextEncoder().encode(value) : value);
/** @type {(key: string, value: any) => unknown} */
const toText = (key, value) => (key === 'Data' ? new TextDecoder().decode(value) : value);

/** @param {string} line */
async function call(line) {
  const { id, operation, members } = JSON.parse(line, toBytes);
  const outcome = await sdk[operation](members).then(
    (response) => ({ response }),
    // Only an error of the service has a `$fault`.
    (error) => ({ error: { Code: error.$fault ? error.name : '', Message: error.message } }),
  );
  console.log(JSON.stringify({ id, ...outcome }, toText));
}

createInterface({ input: process.stdin }).on('line', call);
