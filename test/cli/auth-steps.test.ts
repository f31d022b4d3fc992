import { expect } from 'chai';
import { buildTopologyReply } from '../../src/api/services/admin-service.js';
import { emptyPermissions, type Permissions } from '../../src/auth/permissions.js';
import {
  bootstrapPermissionsIfEmpty,
  bootstrapPermissions,
} from '../../src/cli/security/auth-steps.js';
import { invalid, notAppliedError } from '../../src/runtime/errors.js';
import { applyCommand } from '../../src/meta/commands/apply-command.js';
import { changePermissions } from '../../src/meta/commands/permission-commands.js';
import type { PermissionCommand } from '../../src/meta/commands/permission-schema.js';
import {
  parseMetaCommand,
  type MetaCommand,
  type MetaResult,
} from '../../src/meta/commands/schema.js';
import { emptyTopology } from '../../src/meta/topology/topology.js';
import { clusterOf } from '../meta/clusters.js';

describe('creating the initial administrator and enabling access control', () => {
  for (const [steps, step] of (
    ['setRole', 'setUser', 'addToken', 'enableRights'] as const
  ).entries())
    it(`completes on a retry after the first attempt failed at ${step}`, async () => {
      let rights: Permissions = emptyPermissions;
      let failing: PermissionCommand['kind'] | undefined = step;
      const client: Parameters<typeof bootstrapPermissions>[0] = {
        topology: () => Promise.resolve(buildTopologyReply({ ...emptyTopology, level: 8 })),
        status: () => Promise.reject(new Error('the cluster has no nodes')),
        rights: () => Promise.resolve(rights),
        changeCluster: (command) => {
          const { kind } = command as PermissionCommand;
          if (kind === failing) return Promise.reject(new Error('no leader'));
          const changed = changePermissions(rights, command as PermissionCommand);
          if ('kind' in changed) return Promise.reject(new Error(changed.message));
          rights = { ...changed, version: rights.version + 1 };
          return Promise.resolve({ version: rights.version, changed: true, issued: '{}' });
        },
      };
      const failure = await bootstrapPermissions(client, 'ann').catch((error: unknown) =>
        String(error),
      );
      expect([failure, rights.version]).to.deep.equal(['Error: no leader', steps]);
      failing = undefined;
      const earlierTokens = rights.tokens;
      expect((await bootstrapPermissions(client, 'ann'))?.user).to.equal('ann');
      expect(rights.enabled).to.equal(true);
      // An attempt that is only slow looks the same, and will print its token.
      expect(rights.tokens).to.have.length(earlierTokens.length + 1);
      expect(rights.tokens).to.include.deep.members([...earlierTokens]);
      // After an operator disables permissions, repeating `cluster init` does not enable them again.
      await client.changeCluster({ kind: 'enableRights', enabled: false });
      expect(await bootstrapPermissions(client, 'ann')).to.equal(undefined);
    });

  it('returns the token if the reply to enabling permissions is lost, and the retry needs a login', async () => {
    const client: Parameters<typeof bootstrapPermissions>[0] = {
      topology: () => Promise.resolve(buildTopologyReply({ ...emptyTopology, level: 8 })),
      status: () => Promise.reject(new Error('the cluster has no nodes')),
      rights: () => Promise.resolve(emptyPermissions),
      changeCluster: (command) =>
        (command as PermissionCommand).kind === 'enableRights'
          ? Promise.reject(notAppliedError('KV_UNAUTHENTICATED', 'no token'))
          : Promise.resolve({ version: 1, changed: true, issued: '{}' }),
    };
    expect((await bootstrapPermissions(client, 'ann'))?.token).to.match(/^qt-/);
  });

  it('completes on a retry if another cluster change came just before the token', async () => {
    let { topology, rights } = { topology: clusterOf(1, { level: 8 }), rights: emptyPermissions };
    const others: MetaCommand[] = [{ kind: 'setWeight', node: 1, weight: 5 }];
    let isKilled = true;
    const submit = (command: MetaCommand, ifVersion = 0): MetaResult => {
      const applied = applyCommand(
        topology,
        { command, ...(ifVersion > 0 && { ifVersion }) },
        rights,
      );
      ({ topology, rights } = applied);
      return applied.result;
    };
    const client: Parameters<typeof bootstrapPermissions>[0] = {
      topology: () => Promise.resolve(buildTopologyReply({ ...topology, nodes: [] })),
      status: () => Promise.reject(new Error('the cluster has no nodes')),
      rights: () => Promise.resolve(rights),
      changeCluster: (fields, options) => {
        const command = parseMetaCommand(fields, 0);
        if (command.kind === 'enableRights' && isKilled) return Promise.reject(new Error('killed'));
        if (command.kind === 'addToken') for (const other of others.splice(0)) submit(other);
        const result = submit(command, options?.ifVersion);
        return result.kind === 'done'
          ? Promise.resolve({ ...result, issued: '{}' })
          : Promise.reject(invalid(result.message));
      },
    };
    expect(await bootstrapPermissions(client, 'ann').catch(String)).to.equal('Error: killed');
    expect(rights.tokens).to.have.length(1);
    isKilled = false;
    await bootstrapPermissions(client, 'ann');
    expect(rights.enabled).to.equal(true);
  });

  it('is skipped for a cluster that holds keys, because its clients have no tokens', async () => {
    const topology = buildTopologyReply({ ...emptyTopology, level: 8 });
    const shard = { shardId: 1, replicas: [1], nodes: [1], replication: 1 };
    const figures = { keys: 1, bytes: 9, operationsPerSecond: 0, slots: [], exports: [] };
    const refused = (): Promise<never> => Promise.reject(new Error('it is in use'));
    const client = {
      topology: () => Promise.resolve({ ...topology, shards: [shard] }),
      shardFigures: () => Promise.resolve(figures),
      status: refused,
      rights: refused,
      changeCluster: refused,
    };
    expect(await bootstrapPermissionsIfEmpty(client, 'ann')).to.equal(undefined);
  });
});
