import { expect } from 'chai';
import { emptyPermissions, type Permissions } from '../../src/auth/permissions.js';
import {
  PermissionCache,
  type PermissionCacheOptions,
} from '../../src/cluster/permission-cache.js';
import { ManualClock } from '../support/manual-clock.js';

const rightsAt = (version: number): Permissions => ({ ...emptyPermissions, version });
const nextTurn = (): Promise<void> => new Promise((resolve) => setImmediate(resolve));

describe("a node's cache of access permissions", () => {
  const state = { wanted: 0, answer: emptyPermissions };
  const clock = new ManualClock();

  const keeper = (
    kept?: Permissions,
    areExpected = false,
    options: Partial<PermissionCacheOptions> = {},
  ): PermissionCache =>
    new PermissionCache({
      clock,
      stored: kept,
      areExpected,
      log: () => undefined,
      write: () => undefined,
      requiredVersion: () => state.wanted,
      listSources: () => [2],
      listPeers: () => [],
      fetchPermissions: () => Promise.resolve(state.answer),
      ...options,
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

  it('D942: stops using an outdated copy after 3 s, even if the fetch hangs, until the change arrives', () => {
    state.wanted = 4;
    const node = keeper(rightsAt(4), false, {
      fetchPermissions: () => new Promise(() => undefined),
    });
    node.refresh();
    clock.jump(60_000);
    const seen: (number | undefined)[] = [];
    node.onChange = () => seen.push(node.usable?.version);
    state.wanted = 5;
    node.refresh();
    clock.jump(2999);
    expect(seen).to.deep.equal([4]);
    clock.jump(1);
    expect(seen).to.deep.equal([4, undefined]);
    node.refresh(rightsAt(5));
    expect(seen.at(-1)).to.equal(5);
    state.wanted = 6;
    node.refresh();
    expect(seen.at(-1), 'the next change has its own time limit').to.equal(5);
    node.close();
  });

  it('D942: does not use an outdated copy after a restart', () => {
    Object.assign(state, { wanted: 5, answer: rightsAt(4) });
    const node = keeper(rightsAt(4));
    node.refresh();
    expect(node.usable).to.equal(undefined);
    node.close();
  });

  for (const [stored, what] of [
    [4, 'gets a newer copy from any node'],
    [6, 'keeps a copy that is ahead of its topology'],
  ] as const)
    it(`D942: ${what} while the metadata group is down`, async () => {
      state.wanted = 5;
      const node = keeper(rightsAt(stored), false, {
        listPeers: () => [3],
        fetchPermissions: (source) =>
          source === 3 ? Promise.resolve(rightsAt(5)) : Promise.reject(new Error('down')),
      });
      node.refresh();
      await nextTurn();
      clock.jump(60_000);
      await nextTurn();
      expect(node.usable?.version).to.equal(Math.max(stored, 5));
      node.close();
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
