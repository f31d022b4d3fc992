import { expect } from 'chai';
import { nemeses } from '../../jepsen/nemesis/all.js';
import { smokeFaults } from '../../jepsen/smoke.js';
import { workloads } from '../../jepsen/workloads/all.js';
import { chooseRotation } from '../../scripts/rotation.js';

describe('the rotation of slow checks', () => {
  const names = [...'abcdefghijk'];
  const choose = (seed: number): readonly string[] =>
    chooseRotation(names, 2, { ROTATE: '1', PROPERTY_SEED: String(seed) });

  it('leaves nothing out unless it is asked for', () => {
    expect(chooseRotation(names, 2, { PROPERTY_SEED: '1' })).to.deep.equal(names);
  });

  it('makes the same choice for one seed, and reaches every check over many seeds', () => {
    expect(choose(7)).to.have.length(2).and.deep.equal(choose(7));
    const reached = new Set(Array.from({ length: 40 }, (_, seed) => choose(seed)).flat());
    expect([...reached]).to.have.members(names);
  });

  it('includes every workload of the fault injection, and every fault but the large snapshot', () => {
    expect([...smokeFaults.keys()]).to.have.members([...workloads.keys()]);
    const faults = new Set([...smokeFaults.values()].flat());
    expect([...faults, 'large-snapshot']).to.have.members([...nemeses.keys()]);
  });
});
