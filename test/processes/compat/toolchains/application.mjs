import * as full from 'quorate';
import * as client from 'quorate-client';
import useClient from './use-client.cjs';

Promise.all([full, client].map(useClient)).then(
  (results) => console.log(results.join('\n')),
  console.log,
);
