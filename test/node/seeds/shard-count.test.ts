import { expect } from 'chai';
import { loadConfig, type Config } from '../../../src/config/config.js';
import {
  buildInitCommand,
  buildReport,
  emptySeedRecord,
  type InitOptions,
} from '../../../src/node/seeds/report.js';

function load(flags: object, environment: Record<string, string> = {}): Config {
  const required = { clusterId: 'prod', dataDirectory: 'd', seeds: 'q0' };
  return loadConfig({ flags: { ...required, ...flags }, environment, file: undefined });
}

/** Each item of `seeds` is the option --instances of one seed. */
function countShards(
  seeds: readonly (number | undefined)[],
  options: Partial<InitOptions> = {},
): number {
  const state = { directoryId: Buffer.alloc(16), identity: '', nodeId: 0, record: emptySeedRecord };
  const nodes = seeds.map((instances, at) => ({
    ...buildReport(load({ instances }), state).node,
    id: at + 1,
  }));
  return buildInitCommand('prod', nodes, { shards: 'auto', replicas: 3, ...options }).shards;
}

describe('the number of shards of a new cluster', () => {
  it('is one with auto if every node would hold every shard', () => {
    expect(countShards([undefined, undefined, 1])).to.equal(1);
    expect(countShards([1], { replicas: 1 })).to.equal(1);
    expect(countShards([1, 1, 1, 1, 1], { replicas: 5 })).to.equal(1);
  });

  it('is otherwise that of all nodes and instances', () => {
    expect(countShards([undefined, 1, 1, 1])).to.equal(4);
    expect(countShards([16, 8, undefined])).to.equal(25);
    expect(countShards([2], { replicas: 1 })).to.equal(2);
  });

  it('meets the minimum of a restore, up to the limit of a cluster', () => {
    expect(countShards([1, 1, 1], { autoShardsMin: 6 })).to.equal(6);
    expect(countShards([4, 4, 4], { autoShardsMin: 6 })).to.equal(12);
    expect(countShards([1, 1, 1], { autoShardsMin: 5000 })).to.equal(1024);
  });

  it('is chosen with auto by default', () => {
    expect(load({}).bootstrapShards).to.equal('auto');
    expect(load({}, { QUORATE_BOOTSTRAP_SHARDS: '4' }).bootstrapShards).to.equal(4);
  });
});
