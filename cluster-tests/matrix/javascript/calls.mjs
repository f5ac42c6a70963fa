// Makes concurrent calls with one client of the JavaScript SDK, which has its defaults. Version 3 therefore uses HTTP/2.
// The arguments are the major version and the endpoint. bridge.py describes the input and the output.

import { Buffer } from 'node:buffer';
import process from 'node:process';
import { createInterface } from 'node:readline';

const [version, endpoint] = process.argv.slice(2);
const credentials = { accessKeyId: 'test', secretAccessKey: 'test' };
const { Kinesis } = version === '2' ? (await import('aws-sdk')).default : await import('@aws-sdk/client-kinesis');
const sdk = new Kinesis({ endpoint, region: 'us-east-1', credentials });

/** @type {(key: string, value: any) => unknown} */
const toBytes = (key, value) => (key === 'Data' ? Buffer.from(value, 'base64') : value);
/** @type {(key: string, value: any) => unknown} */
const toText = (key, value) => (key === 'Data' ? Buffer.from(value).toString('base64') : value);

/** @param {string} line */
async function call(line) {
  const { id, operation, members } = JSON.parse(line, toBytes);
  const request = sdk[operation](members);
  const outcome = await (version === '2' ? request.promise() : request).then(
    (response) => ({ response }),
    (error) => {
      const isOfService = error.$fault || error.statusCode >= 400;
      return { error: { Code: isOfService ? error.name : '', Message: error.message } };
    },
  );
  console.log(JSON.stringify({ id, ...outcome }, toText));
}

createInterface({ input: process.stdin }).on('line', call);
