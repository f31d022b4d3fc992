/**
 * A backup's configuration consists of the cluster's settings, roles, users and token hashes. A
 * restore applies it with ordinary metadata commands. It never changes a role or user that the new
 * cluster already has, and gives nobody more permissions than the backup does.
 */
import { isDeepStrictEqual } from 'node:util';
import { z } from 'zod';
import type { QuorateClient } from '../../client/index.js';
import { KvError } from '../../runtime/errors.js';
import { runWorkers } from '../../runtime/parallel.js';

const stringList = z.array(z.string()).readonly();

/**
 * The configuration as a manifest stores it. The schema must keep accepting what earlier versions
 * wrote.
 */
export const configurationSchema = z.object({
  settings: z.record(z.string(), z.number()),
  roles: z.array(
    z.object({
      name: z.string(),
      read: stringList,
      write: stringList,
      backup: z.boolean(),
      operate: z.boolean(),
    }),
  ),
  users: z.array(z.object({ name: z.string(), roles: stringList })),
  tokens: z.array(
    z.object({ id: z.string(), user: z.string(), hash: z.string(), expiresAtMs: z.number() }),
  ),
});

export type Configuration = z.output<typeof configurationSchema>;
export type RestoreTarget = Pick<QuorateClient, 'topology' | 'rights' | 'changeCluster'>;
type Notify = (line: string) => void;

/**
 * These settings are not restored, because the options of the restore determine the new cluster's
 * layout.
 */
const layoutSettings: ReadonlySet<string> = new Set(['replicas', 'shardsMin']);
/**
 * These settings are not restored if they are 0. That value pauses work during maintenance of the
 * old cluster, and must not pause the new one.
 */
const pauseSettings: ReadonlySet<string> = new Set(['repairsMax', 'migrationsMax']);
const concurrentCommands = 8;

export async function restoreSettings(
  client: RestoreTarget,
  { settings }: Configuration,
  notify: Notify,
): Promise<void> {
  const current = new Map(
    (await client.topology()).settings.map((each) => [each.name, each.value]),
  );
  // The order of the changes matters, because the cluster rejects any command that would leave
  // `suspectAfterMs` above `downAfterMs`.
  const isRaising = (settings['downAfterMs'] ?? 0) > (current.get('downAfterMs') ?? 0);
  const first = isRaising ? 'downAfterMs' : 'suspectAfterMs';
  const changes = Object.entries(settings)
    .filter(([name, value]) => !layoutSettings.has(name) && current.get(name) !== value)
    .sort(([a], [b]) => Number(b === first) - Number(a === first));
  for (const [name, value] of changes) {
    if (value === 0 && pauseSettings.has(name)) {
      notify(`warning: setting ${name} is not restored, because its value 0 pauses that work`);
      continue;
    }
    try {
      await client.changeCluster({ kind: 'setSetting', name, value });
      notify(`restored setting ${name}: ${value}`);
    } catch (error) {
      // A setting that the nodes' version does not know must not keep the data from being restored.
      if (!(error instanceof KvError && ['KV_INVALID', 'KV_UNIMPLEMENTED'].includes(error.code)))
        throw error;
      notify(`warning: setting ${name} is not restored: ${error.message}`);
    }
  }
}

export async function restoreUsers(
  client: RestoreTarget,
  { roles, users }: Configuration,
  notify: Notify,
): Promise<void> {
  if (roles.length + users.length === 0) return;
  const current = await client.rights();
  const [roleDiff, userDiff] = [diffByName(roles, current.roles), diffByName(users, current.users)];
  for (const name of roleDiff.different)
    notify(`warning: role '${name}' exists with other permissions, so no restored user gets it`);
  for (const name of userDiff.different)
    notify(`warning: user '${name}' exists with other roles, and keeps them`);
  await submitAll(client, 'setRole', roleDiff.missing);
  const newUsers = userDiff.missing.map((user) => ({
    name: user.name,
    roles: user.roles.filter((role) => !roleDiff.different.has(role)),
  }));
  await submitAll(client, 'setUser', newUsers);
  notify(`restored roles: ${roleDiff.missing.length}, users: ${newUsers.length}`);
}

/**
 * Restores the backup's tokens. It skips a token whose user does not exist, or has a permission now
 * that the user lacks in the backup.
 */
export async function restoreTokens(
  client: RestoreTarget,
  { roles, users, tokens }: Configuration,
  notify: Notify,
): Promise<void> {
  const current = await client.rights();
  const { different } = diffByName(roles, current.roles);
  const formerRoles = new Map(users.map((user) => [user.name, user.roles]));
  const eligible = current.users.filter(({ name, roles: held }) =>
    held.every((role) => formerRoles.get(name)?.includes(role) === true && !different.has(role)),
  );
  const names = new Set(eligible.map(({ name }) => name));
  const restorable = tokens.filter(({ user }) => names.has(user));
  for (const { id, user } of tokens)
    if (!names.has(user))
      notify(
        `warning: token ${id} is not restored, because user '${user}' differs from the backup`,
      );
  await submitAll(client, 'addToken', restorable);
  notify(`restored tokens: ${restorable.length}`);
}

/** Finds the saved records that the cluster lacks, and the names of those that it has in another form. */
function diffByName<T extends { readonly name: string }>(
  saved: readonly T[],
  current: readonly T[],
): { readonly missing: readonly T[]; readonly different: ReadonlySet<string> } {
  const byName = new Map(current.map((each) => [each.name, each]));
  const different = saved.filter((each) => !isDeepStrictEqual(each, byName.get(each.name) ?? each));
  return {
    missing: saved.filter(({ name }) => !byName.has(name)),
    different: new Set(different.map(({ name }) => name)),
  };
}

function submitAll(client: RestoreTarget, kind: string, records: readonly object[]): Promise<void> {
  return runWorkers(concurrentCommands, records, async (own) => {
    for (const record of own) await client.changeCluster({ kind, ...record });
  });
}
