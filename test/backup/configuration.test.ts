import { expect } from 'chai';
import { buildOperatorReply } from '../../src/api/services/admin-service.js';
import { adminRole, emptyPermissions, type StoredToken } from '../../src/auth/permissions.js';
import {
  restoreSettings,
  restoreTokens,
  restoreUsers,
  type Configuration,
  type RestoreTarget,
} from '../../src/backup/format/configuration.js';
import { invalid } from '../../src/runtime/errors.js';
import { applyCommand } from '../../src/meta/commands/apply-command.js';
import { parseMetaCommand } from '../../src/meta/commands/schema.js';
import { createTopology } from '../overview/fake-cluster.js';

const reader = { name: 'reader', read: [''], write: [], backup: false, operate: false };
const admin = { name: 'admin', roles: ['admin'] };
const createToken = (user: string): StoredToken => ({
  id: user.padEnd(8, '0'),
  user,
  hash: 'ab'.repeat(32),
  expiresAtMs: 0,
});

describe("the restore of a backup's configuration", () => {
  let state: Omit<ReturnType<typeof applyCommand>, 'result'>;
  let lines: string[];
  beforeEach(() => {
    const rights = { ...emptyPermissions, roles: [adminRole], users: [admin] };
    [state, lines] = [{ topology: createTopology(3, 1), rights }, []];
  });

  const client: RestoreTarget = {
    topology: () => Promise.resolve(buildOperatorReply(state.topology)),
    rights: () => Promise.resolve(state.rights),
    changeCluster: (fields) => {
      const command = parseMetaCommand(fields, 0);
      const { result, ...next } = applyCommand(state.topology, { command }, state.rights);
      state = next;
      if (result.kind === 'refused') return Promise.reject(invalid(result.message));
      return Promise.resolve({ ...result, issued: '' });
    },
  };

  async function restore(fields: Partial<Configuration>): Promise<void> {
    const configuration = { settings: {}, roles: [], users: [], tokens: [], ...fields };
    for (const step of [restoreSettings, restoreUsers, restoreTokens])
      await step(client, configuration, (line) => lines.push(line));
  }

  it('applies settings that depend on each other in a valid order', async () => {
    for (const settings of [
      { suspectAfterMs: 50_000, downAfterMs: 60_000 },
      { downAfterMs: 500, suspectAfterMs: 200 },
    ]) {
      await restore({ settings });
      expect(state.topology.settings).to.include(settings);
    }
  });

  it('leaves out the layout, paused work and unknown settings', async () => {
    const before = state.topology.settings;
    await restore({
      settings: { replicas: 5, shardsMin: 99, repairsMax: 0, future: 1, notifyKeyspaceEvents: 5 },
    });
    expect(state.topology.settings).to.eql({ ...before, notifyKeyspaceEvents: 5 });
    expect(lines.join().match(/(?<=warning: setting )\w+/g)).to.eql(['repairsMax', 'future']);
  });

  it('adds roles, users and tokens, and can be repeated', async () => {
    const users = [admin, { name: 'ann', roles: ['admin', 'reader'] }];
    const saved = { roles: [adminRole, reader], users, tokens: ['admin', 'ann'].map(createToken) };
    await restore(saved);
    await restore(saved);
    expect(state.rights).to.deep.include(saved);
    expect(lines.join()).not.to.contain('warning');
  });

  it('D364: keeps the new administrator, and gives its role to no restored user or token', async () => {
    await restore({
      roles: [{ ...reader, name: 'admin' }, reader],
      users: [admin, { name: 'ann', roles: ['admin', 'reader'] }],
      tokens: ['admin', 'ann'].map(createToken),
    });
    expect(state.rights).to.deep.include({
      roles: [adminRole, reader],
      users: [admin, { name: 'ann', roles: ['reader'] }],
      tokens: [createToken('ann')],
    });
  });

  it('D364: omits the tokens of a user who has become the administrator', async () => {
    const users = [{ name: 'admin', roles: ['reader'] }];
    await restore({ roles: [reader], users, tokens: [createToken('admin')] });
    expect(state.rights).to.deep.include({ users: [admin], tokens: [] });
  });
});
