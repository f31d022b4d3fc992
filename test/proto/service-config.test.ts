import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect } from 'chai';
import { serviceDefinition } from '../../proto/definitions.js';
import { protoDirectory } from '../../proto/files.js';
import { rpc, rpcsByPath } from '../../src/wire/rpc.js';

interface ServiceConfig {
  readonly methodConfig: readonly {
    readonly name: readonly { readonly service: string; readonly method: string }[];
  }[];
}

describe('proto/service-config.json', () => {
  const text = readFileSync(join(protoDirectory, 'service-config.json'), 'utf8');
  const paths = (JSON.parse(text) as ServiceConfig).methodConfig
    .flatMap(({ name }) => name)
    .map(({ service, method }) => `/${service}/${method}`);

  it('names every unary KV method for clients, except Command, to which they cannot give a session', () => {
    const expected = Object.values(serviceDefinition('KV'))
      .filter(({ responseStream }) => !responseStream)
      .map(({ path }) => path)
      .filter((path) => rpcsByPath.get(path)?.permission !== 'node' && path !== rpc.command.path);
    expect(paths).to.have.members(expected);
  });

  it('D400: names only reads, and methods that the table of RPCs marks as writes', () => {
    const reads = [rpc.get, rpc.scanPage, rpc.showLease, rpc.getLeader].map(({ path }) => path);
    expect(paths.filter((path) => rpcsByPath.get(path)?.mayWrite !== true)).to.have.members(reads);
  });
});
