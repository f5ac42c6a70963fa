// The fault token, which the views of faults and of logs share. It belongs to this tab, and survives a reload.

import { $ } from './dom.js';

const KEY = 'tristream-fault-token';
const fields = [$('token'), $('log-token')];

/** @type {() => string} */
export const faultToken = () => sessionStorage.getItem(KEY) ?? '';

for (const field of fields) {
  field.value = faultToken();
  field.oninput = () => {
    sessionStorage.setItem(KEY, field.value.trim());
    for (const other of fields) other.value = faultToken();
  };
}
