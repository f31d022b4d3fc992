import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect } from 'chai';
import { serviceDefinition } from '../../proto/definitions.js';
import { protoDirectory } from '../../proto/files.js';
import { rpc, rpcsByPath } from '../../src/wire/rpc.js';

interface ServiceConfig {
  readonly methodConfig: readonly {
    readonly name: readonly { readonly service: string; readonly method: string }[];
    readonly waitForReady?: boolean;
    readonly timeout?: string;
    readonly retryPolicy?: object;
  }[];
}

describe('proto/service-config.json', () => {
  const text = readFileSync(join(protoDirectory, 'service-config.json'), 'utf8');
  const { methodConfig } = JSON.parse(text) as ServiceConfig;
  const findEntry = (wanted: string): (typeof methodConfig)[number] | undefined =>
    methodConfig.find(({ name }) => name.some(({ method }) => method === wanted));
  const paths = methodConfig
    .flatMap(({ name }) => name)
    .map(({ service, method }) => `/${service}/${method}`);

  it('names every KV method for clients, except Pipeline, and Command, to which they cannot give a session', () => {
    const expected = Object.values(serviceDefinition('KV'))
      .filter(({ requestStream }) => !requestStream)
      .map(({ path }) => path)
      .filter((path) => rpcsByPath.get(path)?.permission !== 'node' && path !== rpc.command.path);
    expect(paths).to.have.members(expected);
  });

  it('lets streams wait for a node and be retried, but gives them no timeout', () => {
    const retryPolicy = findEntry('Get')?.retryPolicy;
    for (const method of ['Range', 'Scan', 'Watch']) {
      expect(findEntry(method)).to.deep.include({ waitForReady: true, retryPolicy });
      expect(findEntry(method)).not.to.have.property('timeout');
    }
  });

  it('D556: does not retry DeleteRange', () => {
    expect(findEntry('DeleteRange')).to.have.keys('name', 'waitForReady', 'timeout');
  });

  it('D400: names only reads, and methods that the table of RPCs marks as writes', () => {
    const reads = [
      rpc.get,
      rpc.scanPage,
      rpc.showLease,
      rpc.getLeader,
      rpc.rangePage,
      rpc.countRange,
      rpc.range,
      rpc.scan,
      rpc.watch,
    ].map(({ path }) => path);
    expect(paths.filter((path) => rpcsByPath.get(path)?.mayWrite !== true)).to.have.members(reads);
  });
});
