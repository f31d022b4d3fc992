import { rejects } from 'node:assert/strict';
import { expect } from 'chai';
import { buildRightsReply } from '../../src/api/services/rights-reply.js';
import { adminRole, emptyPermissions } from '../../src/auth/permissions.js';
import { addUser } from '../../src/cli/security/add-user.js';
import { applyCommand } from '../../src/meta/commands/apply-command.js';
import { parseMetaCommand } from '../../src/meta/commands/schema.js';
import { invalid } from '../../src/runtime/errors.js';
import { ClientClock } from '../client/support/client-clock.js';
import { clusterOf } from '../meta/clusters.js';

describe('quorate auth user add', () => {
  let [topology, rights] = [clusterOf(1, { level: 8 }), emptyPermissions];
  /** The permissions of a lagging node, which answers the next request. */
  let outdated: (typeof rights)[];

  function submit(fields: object, ifVersion = 0): void {
    const command = parseMetaCommand(fields, 0);
    const applied = applyCommand(
      topology,
      { command, ...(ifVersion > 0 && { ifVersion }) },
      rights,
    );
    ({ topology, rights } = applied);
    if (applied.result.kind !== 'done') throw invalid(applied.result.message);
  }

  function add(name: string, role: string): Promise<void> {
    const client = {
      topology: () => Promise.resolve(topology),
      versionedRights: () => {
        const known = outdated.pop() ?? rights;
        const ifVersion = buildRightsReply(topology, known).mapVersion;
        return Promise.resolve({ rights: known, ifVersion });
      },
    };
    const [user, clock] = [{ name, roles: [role] }, new ClientClock()];
    const setUser = (ifVersion: number): Promise<void> =>
      Promise.resolve().then(() => submit({ kind: 'setUser', ...user }, ifVersion));
    return clock.advanceDuring(addUser(client, user, setUser, clock));
  }

  beforeEach(() => {
    [topology, rights, outdated] = [clusterOf(1, { level: 8 }), emptyPermissions, []];
    for (const name of ['one', 'two']) submit({ kind: 'setRole', ...adminRole, name });
  });

  it('D989: refuses the second of two simultaneous commands for one name', async () => {
    await Promise.all([add('ann', 'one'), rejects(add('ann', 'two'), /exists with other roles/)]);
    expect(rights.users).to.eql([{ name: 'ann', roles: ['one'] }]);
  });

  it('D989: refuses a name that the answering node does not know yet', async () => {
    const before = rights;
    await add('ann', 'one');
    outdated = [before, emptyPermissions];
    await rejects(add('ann', 'two'), /exists with other roles/);
  });

  it('says that no cluster exists yet', async () => {
    [topology, rights] = [{ ...topology, version: 0 }, emptyPermissions];
    await rejects(add('ann', 'one'), /quorate cluster init/);
  });

  it('adds different users simultaneously, and reports an unknown role', async () => {
    await Promise.all([add('ann', 'one'), add('bob', 'two')]);
    expect(rights.users).to.have.length(2);
    await rejects(add('eve', 'three'), /there is no role/);
  });
});
