import { expect } from 'chai';
import { emptyPermissions, type Permissions } from '../../src/auth/permissions.js';
import { PermissionCache } from '../../src/cluster/permission-cache.js';
import { ManualClock } from '../support/manual-clock.js';

const rightsAt = (version: number): Permissions => ({ ...emptyPermissions, version });
const nextTurn = (): Promise<void> => new Promise((resolve) => setImmediate(resolve));

describe('the rights that a node knows', () => {
  const state = { wanted: 0, answer: emptyPermissions };
  const clock = new ManualClock();

  const keeper = (kept?: Permissions): PermissionCache =>
    new PermissionCache({
      clock,
      stored: kept,
      log: () => undefined,
      write: () => undefined,
      requiredVersion: () => state.wanted,
      addresses: () => ['node'],
      fetchPermissions: () => Promise.resolve(state.answer),
    });

  it('stay those of before until it has a change', async () => {
    Object.assign(state, { wanted: 0, answer: emptyPermissions });
    const node = keeper();
    node.refresh();
    state.wanted = 5;
    node.refresh();
    await nextTurn();
    // Nobody needed a right, and the change has not arrived: no user must be refused meanwhile.
    expect([node.areMissing, node.known.version]).to.deep.equal([false, 0]);
    expect(() => node.current).to.throw('ask another node');
    state.answer = rightsAt(5);
    clock.jump(300);
    await nextTurn();
    expect([node.areMissing, node.current.version]).to.deep.equal([false, 5]);
  });

  it('are missing where they were changed before it came', async () => {
    Object.assign(state, { wanted: 5, answer: emptyPermissions });
    const node = keeper();
    node.refresh();
    await nextTurn();
    expect(node.areMissing).to.equal(true);
    state.answer = rightsAt(5);
    clock.jump(300);
    await nextTurn();
    expect(node.areMissing).to.equal(false);
    const restarted = keeper(rightsAt(4));
    restarted.refresh();
    expect(restarted.areMissing).to.equal(false);
    restarted.close();
  });
});
