import { expect } from 'chai';
import { EntryKind, groupId, replicaId } from '../../raft/index.js';
import { MemoryEngine, replicaPrefix } from '../../storage/index.js';
import { emptyPermissions, type Permissions } from '../../src/auth/permissions.js';
import { applyCommand } from '../../src/meta/commands/apply-command.js';
import {
  encodeMetaCommand,
  type MetaCommand,
  requiredCommandVersion,
} from '../../src/meta/commands/schema.js';
import { MetaMachine } from '../../src/meta/meta-machine.js';
import type { PermissionCommand } from '../../src/meta/commands/permission-schema.js';
import { hashReplica } from '../support/replica-hash.js';
import { clusterOf, firstNodes, initOf } from './clusters.js';

const hash = 'a1'.repeat(32);
const role = { kind: 'setRole', read: [''], write: [], backup: false, operate: false } as const;

/** One command of each kind. Every command changes the permissions. */
const history: readonly PermissionCommand[] = [
  { ...role, name: 'reader' },
  { ...role, name: 'other', operate: true },
  { kind: 'setUser', name: 'ann', roles: ['reader'] },
  { kind: 'setUser', name: 'bob', roles: ['reader', 'other'] },
  { kind: 'addToken', id: 'aaaaaaaa', user: 'ann', hash, expiresAtMs: 0 },
  { kind: 'addToken', id: 'bbbbbbbb', user: 'bob', hash, expiresAtMs: 5 },
  { kind: 'addToken', id: 'cccccccc', user: 'bob', hash, expiresAtMs: 5 },
  { kind: 'enableRights', enabled: true },
  { kind: 'removeToken', id: 'cccccccc' },
  { kind: 'removeUser', name: 'bob' },
  { kind: 'removeRole', name: 'other' },
];

function after(commands: readonly MetaCommand[], rights = emptyPermissions): Permissions {
  let state = { topology: clusterOf(3), rights };
  for (const command of commands) {
    const { result, ...next } = applyCommand(state.topology, { command }, state.rights);
    expect(result.kind, JSON.stringify(result)).to.equal('done');
    expect(next.topology.version).to.equal(state.topology.version + 1);
    expect(next.topology.rightsVersion).to.equal(next.topology.version);
    expect(next.rights.version).to.equal(next.topology.version);
    state = next;
  }
  return state.rights;
}

function refusal(command: MetaCommand, rights: Permissions): string {
  const { result, ...next } = applyCommand(clusterOf(3), { command }, rights);
  expect(next.rights).to.equal(rights);
  return result.kind === 'refused' ? result.reason : result.kind;
}

describe('permissions in the metadata group', () => {
  it('applies permission commands, each of which raises the topology version', () => {
    const { version, ...rights } = after(history);
    const { kind: _, ...reader } = { ...role, name: 'reader' };
    expect(version).to.be.greaterThan(0);
    expect(rights).to.deep.equal({
      enabled: true,
      roles: [reader],
      users: [{ name: 'ann', roles: ['reader'] }],
      // Deleting bob also deleted his auth tokens.
      tokens: [{ id: 'aaaaaaaa', user: 'ann', hash, expiresAtMs: 0 }],
    });
  });

  it('rejects commands about malformed, unknown or in-use items, and changes nothing', () => {
    const rights = after(history.slice(0, 8));
    const cases: readonly (readonly [PermissionCommand, string])[] = [
      [{ ...role, name: 'No Name' }, 'badRight'],
      [{ ...role, name: 'r', read: ['%%'] }, 'badRight'],
      [{ kind: 'setUser', name: 'default', roles: [] }, 'badRight'],
      [{ kind: 'setUser', name: 'eve', roles: ['no'] }, 'unknownRight'],
      [{ kind: 'addToken', id: 'dddddddd', user: 'eve', hash, expiresAtMs: 0 }, 'unknownRight'],
      [{ kind: 'addToken', id: 'dddddddd', user: 'ann', hash: 'x', expiresAtMs: 0 }, 'badRight'],
      [{ kind: 'removeToken', id: 'dddddddd' }, 'unknownRight'],
      [{ kind: 'removeUser', name: 'eve' }, 'unknownRight'],
      [{ kind: 'removeRole', name: 'reader' }, 'rightInUse'],
      [{ kind: 'enableRights', enabled: true }, 'done'],
    ];
    for (const [command, reason] of cases)
      expect(refusal(command, rights), JSON.stringify(command)).to.equal(reason);
  });

  it('has format version 4, and stores permissions separately from the topology', () => {
    expect(history.map(requiredCommandVersion)).to.deep.equal(history.map(() => 4));
    const [first] = history;
    if (first === undefined) throw new Error('no command');
    const { topology } = applyCommand(clusterOf(3), { command: first });
    expect(JSON.stringify(topology)).not.to.include('reader');
  });

  it('R41: stores the same permissions in the engine however entries are batched, so that snapshots include them', async () => {
    const prefix = replicaPrefix(groupId(0), replicaId(1));
    const hashes: string[] = [];
    for (const size of [1, 4, history.length]) {
      const engine = new MemoryEngine();
      const machine = new MetaMachine(engine, prefix);
      await machine.load();
      const commands: readonly MetaCommand[] = [initOf(firstNodes(3)), ...history];
      for (let at = 0; at < commands.length; at += size) {
        const batch = engine.batch();
        const entries = commands.slice(at, at + size).map((command, n) => ({
          index: at + n + 1,
          term: 1,
          kind: EntryKind.command,
          data: encodeMetaCommand(command),
        }));
        await machine.apply(entries, batch);
        await engine.write(batch, { sync: false });
        machine.onWritten();
        const restarted = new MetaMachine(engine, prefix);
        await restarted.load();
        expect(restarted.rights).to.deep.equal(machine.rights);
        expect(restarted.topology).to.deep.equal(machine.topology);
      }
      expect(machine.rights.users).to.have.length(1);
      hashes.push((await hashReplica(engine, machine.range)).hash);
    }
    expect(new Set(hashes).size).to.equal(1);
  });
});
