import { expect } from 'chai';
import { MiB } from '../../src/runtime/bytes.js';
import { loadConfig, type Config } from '../../src/config/config.js';
import {
  computeMemoryMibMin,
  divideMemory,
  findUsableMib,
} from '../../src/config/memory-budget.js';
import {
  listMemoryWarnings,
  resolveInstanceCount,
  type Resources,
} from '../../src/config/resources.js';
import { cases } from '../support/cases.js';

const required = { clusterId: 'c', dataDirectory: 'd', join: 'q0' };
const machine: Resources = { cores: 64, memoryMib: 16_384 };
const container: Resources = { cores: 4, memoryMib: 2048, isMemoryLimited: true };

function load(resources: Resources, flags: object = {}): Config {
  return loadConfig(
    { flags: { ...required, ...flags }, environment: {}, file: undefined },
    resources,
  );
}

function sumBufferMib(config: Config): number {
  return Object.values({ ...divideMemory(config) }).reduce((sum, bytes) => sum + bytes, 0) / MiB;
}

describe('--memory-mib', () => {
  it("defaults to a container's limit or half of a machine, divided among the instances", () => {
    expect(load(container).memoryMib).to.equal(2048);
    expect(load(container, { instances: 2 }).memoryMib).to.equal(1024);
    expect(load(machine).memoryMib).to.equal(8192);
    expect(load(machine, { instances: 4 }).memoryMib).to.equal(2048);
  });

  it('sizes the caches, unless their own options are given', () => {
    const caches = { engineMemoryMib: 256, watchHistoryMib: 16, redisTrackingMib: 32 };
    expect(load(machine, { memoryMib: 1280 })).to.include(caches);
    expect(load(machine, { memoryMib: 4096, ...caches })).to.include(caches);
  });

  it('leaves more to Node.js 24 than to Node.js 20, unless the node has 2 GiB', () => {
    expect(findUsableMib(1024, '20.19.0')).to.equal(1024);
    expect(findUsableMib(1024, '24.16.0')).to.equal(832);
    expect(findUsableMib(2048, '24.16.0')).to.equal(2048);
  });

  it('has room for all caches and buffers at once, from 1 GiB', () => {
    for (let memoryMib = 1024; memoryMib < cases(100_000); memoryMib += 97)
      for (const engineMemoryMib of [undefined, 'auto', 64]) {
        const config = load(machine, { memoryMib, engineMemoryMib });
        // The minimum already includes 64 MiB of buffers.
        expect(computeMemoryMibMin(config) - 64 + sumBufferMib(config)).to.be.at.most(memoryMib);
      }
  });

  it('takes the memory of a larger engine from the buffers in a container, and from the machine elsewhere', () => {
    expect(sumBufferMib(load(container, { engineMemoryMib: 900 }))).to.be.below(
      sumBufferMib(load(container)) / 2,
    );
    expect(load(machine, { engineMemoryMib: 3000 }).memoryMib).to.equal(12_000);
  });

  it('limits the count of --instances auto', () => {
    expect(
      resolveInstanceCount(load(machine, { instances: 'auto', memoryMib: 2048 }), machine),
    ).to.equal(8);
  });

  it("causes a warning if it exceeds the container's limit", () => {
    const [warning] = listMemoryWarnings(load(container, { memoryMib: 4096 }), container);
    expect(warning).to.contain('--memory-mib is 4096').and.contain('has 2048 MiB');
  });
});
