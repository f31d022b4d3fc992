import { expect } from 'chai';
import { TopologyCacheWriter } from '../../src/cluster/topology-cache.js';
import { emptyTopology, type Topology } from '../../src/meta/topology/topology.js';
import { ManualClock } from '../support/manual-clock.js';

const at = (version: number): Topology => ({ ...emptyTopology, version });

class Stage {
  readonly clock = new ManualClock();
  readonly written: number[] = [];
  readonly keeper = new TopologyCacheWriter(this.clock, ({ version }) =>
    this.written.push(version),
  );
}

describe("the topology on a node's disk", () => {
  it('writes the topology immediately if the last write was more than a second ago', () => {
    const { clock, keeper, written } = new Stage();
    keeper.save(at(1));
    expect(written).to.deep.equal([1]);
    clock.jump(1000);
    keeper.save(at(2));
    expect(written).to.deep.equal([1, 2]);
  });

  it('writes the topology at most once a second, always in its latest version', () => {
    const { clock, keeper, written } = new Stage();
    for (let version = 1; version <= 40; version++) {
      keeper.save(at(version));
      clock.jump(100);
    }
    expect(written).to.deep.equal([1, 10, 20, 30, 40]);
    clock.jump(5000);
    expect(written).to.deep.equal([1, 10, 20, 30, 40]);
    expect(clock.timersSet).to.equal(0);
  });

  it('skips progress reports, unless they follow a change that it has not written', () => {
    const { clock, keeper, written } = new Stage();
    for (let version = 2; version < 500; version++) {
      // The node never sees version 300, which is the only change that is not a progress report.
      if (version !== 300) keeper.save({ ...at(version), stableVersion: version < 300 ? 1 : 300 });
      clock.jump(10_000);
    }
    expect(written).to.deep.equal([2, 301]);
  });

  it('flushes the topology when the node closes, and writes nothing afterwards', () => {
    const { clock, keeper, written } = new Stage();
    keeper.save(at(1));
    keeper.save(at(2));
    keeper.save(at(3));
    keeper.close();
    expect(written).to.deep.equal([1, 3]);
    clock.jump(5000);
    expect(written).to.deep.equal([1, 3]);
    expect(clock.timersSet).to.equal(0);
  });
});
