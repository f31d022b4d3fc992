import { expect } from 'chai';
import { emptyPermissions, type Permissions } from '../../src/auth/permissions.js';
import { PermissionCache } from '../../src/cluster/permission-cache.js';
import { ManualClock } from '../support/manual-clock.js';

const rightsAt = (version: number): Permissions => ({ ...emptyPermissions, version });
const nextTurn = (): Promise<void> => new Promise((resolve) => setImmediate(resolve));

describe("a node's cache of access permissions", () => {
  const state = { wanted: 0, answer: emptyPermissions };
  const clock = new ManualClock();

  const keeper = (kept?: Permissions, areExpected = false): PermissionCache =>
    new PermissionCache({
      clock,
      stored: kept,
      areExpected,
      log: () => undefined,
      write: () => undefined,
      requiredVersion: () => state.wanted,
      listSources: () => [2],
      fetchPermissions: () => Promise.resolve(state.answer),
    });

  it('keeps the previous permissions after a change is announced, and sends clients to another node until it has fetched the change', async () => {
    Object.assign(state, { wanted: 0, answer: emptyPermissions });
    const node = keeper();
    node.refresh();
    state.wanted = 5;
    node.refresh();
    await nextTurn();
    // No permissions were required before, and the change has not arrived, so no user may be denied
    // meanwhile.
    expect([node.areMissing, node.known.version]).to.deep.equal([false, 0]);
    expect(() => node.current).to.throw('ask another node');
    state.answer = rightsAt(5);
    clock.jump(300);
    await nextTurn();
    expect([node.areMissing, node.current.version]).to.deep.equal([false, 5]);
  });

  it('D96: denies users before a bootstrap with permissions, and admits them if the cluster has none', () => {
    state.wanted = 0;
    const node = keeper(undefined, true);
    expect(node.areMissing).to.equal(true);
    const seen: boolean[] = [];
    node.onChange = () => seen.push(node.areMissing);
    node.refresh();
    expect(seen).to.deep.equal([false]);
  });

  it('reports permissions as missing until the first fetch succeeds, if the cluster has some and the node has no saved copy', async () => {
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
