// Reads a key over TLS with the certificate of the user ann, as in docs/operate/security.md.
import { readFileSync } from 'node:fs';
import { credentials, loadPackageDefinition } from '@grpc/grpc-js';
import { loadSync } from '@grpc/proto-loader';

const read = (name) => readFileSync(`ann/${name}`);
const definition = loadSync('quorate/v1/kv.proto', { includeDirs: ['node_modules/quorate/proto'] });
const { KV } = loadPackageDefinition(definition).quorate.v1;
const kv = new KV(
  '127.0.0.1:7410',
  credentials.createSsl(read('ca.crt'), read('tls.key'), read('tls.crt')),
  {
    'grpc.ssl_target_name_override': 'node.quorate',
  },
);
kv.get({ key: Buffer.from('greeting') }, (error, reply) => {
  console.log(error ?? `Node got ${reply.kv.value}`);
  kv.close();
});
