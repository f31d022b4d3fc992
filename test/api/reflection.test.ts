import { Client, credentials } from '@grpc/grpc-js';
import { loadSync } from '@grpc/proto-loader';
import { createRequire } from 'node:module';
import { dirname, join } from 'node:path';
import { expect } from 'chai';
import { openPort, type TestPort } from './client-port.js';

const folder = join(dirname(createRequire(import.meta.url).resolve('@grpc/reflection')), '..');
const files = loadSync(
  ['v1', 'v1alpha'].map((version) =>
    join(folder, `proto/grpc/reflection/${version}/reflection.proto`),
  ),
);

interface Answer {
  listServicesResponse?: { service: { name: string }[] };
  fileDescriptorResponse?: { fileDescriptorProto: Buffer[] };
}

/** Sends a gRPC reflection request to the port. */
function ask(port: TestPort, question: object, version = 'v1'): Promise<Answer> {
  const service = files[`grpc.reflection.${version}.ServerReflection`];
  const method = service && 'ServerReflectionInfo' in service && service['ServerReflectionInfo'];
  if (method === undefined || typeof method !== 'object' || !('requestSerialize' in method))
    throw new Error('no such method');
  const client = new Client(`127.0.0.1:${port.port}`, credentials.createInsecure());
  return new Promise<Answer>((resolve, reject) => {
    const { path, requestSerialize, responseDeserialize } = method;
    const stream = client.makeBidiStreamRequest(path, requestSerialize, responseDeserialize);
    stream.on('data', resolve).on('error', reject);
    stream.write(question);
    stream.end();
  }).finally(() => {
    client.close();
  });
}

describe('gRPC server reflection', () => {
  let port: TestPort;
  before(async () => {
    port = await openPort({ kind: 'lean', unaryMethods: new Map() });
  });
  after(() => port.close());

  it('lists every gRPC service that the node offers on the port', async () => {
    const { listServicesResponse } = await ask(port, { listServices: '*' });
    expect(listServicesResponse?.service.map(({ name }) => name)).to.include.members([
      'quorate.v1.KV',
      'quorate.v1.Admin',
      'quorate.v1.Topology',
      'grpc.health.v1.Health',
      'grpc.reflection.v1.ServerReflection',
    ]);
  });

  it('supports the older version of the reflection protocol', async () => {
    const { listServicesResponse } = await ask(port, { listServices: '*' }, 'v1alpha');
    expect(listServicesResponse?.service.map(({ name }) => name)).to.include('quorate.v1.KV');
  });

  it('names the entry type of a map as protoc does', async () => {
    const asked = { fileContainingSymbol: 'grpc.health.v1.HealthListResponse' };
    const { fileDescriptorResponse } = await ask(port, asked);
    const text = Buffer.concat(fileDescriptorResponse?.fileDescriptorProto ?? []).toString();
    // The name appears once for the type and once for its field.
    expect(text.match(/StatusesEntry/g)).to.have.length(2);
  });

  it('names fields as the .proto files do', async () => {
    const asked = { fileContainingSymbol: 'quorate.v1.PutRequest' };
    const { fileDescriptorResponse } = await ask(port, asked);
    const text = Buffer.concat(fileDescriptorResponse?.fileDescriptorProto ?? []).toString(
      'latin1',
    );
    expect(text).to.contain('if_revision').and.to.contain('ttl_ms');
    expect(text).not.to.contain('ifRevision\x18');
  });
});
