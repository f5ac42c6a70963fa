// Runs in Chromium, with one client of the JavaScript SDK 3, which has its defaults.

import { Kinesis } from '@aws-sdk/client-kinesis';

const endpoint = new URLSearchParams(location.search).get('endpoint');
const credentials = { accessKeyId: 'test', secretAccessKey: 'test' };
const sdk = new Kinesis({ endpoint, region: 'us-east-1', credentials });

/** @type {(key: string, value: any) => unknown} */
const toBytes = (key, value) => (key === 'Data' ? Uint8Array.fromBase64(value) : value);

/**
 * Turns a line of the input into a line of the output. It does not encode the data of records, so it cannot read.
 * @param {string} line
 */
globalThis.perform = async (line) => {
  const { id, operation, members } = JSON.parse(line, toBytes);
  const outcome = await sdk[operation](members).then(
    (response) => ({ response }),
    (error) => ({ error: { Code: error.$fault ? error.name : '', Message: error.message } }),
  );
  return JSON.stringify({ id, ...outcome });
};
