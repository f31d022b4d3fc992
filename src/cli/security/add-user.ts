/** Adds a user by compare-and-swap, so that it never replaces the roles of one that was added meanwhile. */
import type { Permissions } from '../../auth/permissions.js';
import type { QuorateClient } from '../../client/index.js';
import type { Clock } from '../../runtime/clock.js';
import { UsageError } from '../../runtime/command-errors.js';
import { invalid, KvError, noClusterMessage } from '../../runtime/errors.js';
import { retry } from '../../runtime/retry.js';

type User = Permissions['users'][number];

const attemptsMax = 50;
/** The pause lets a node whose permissions are outdated fetch the new ones. */
const pauseMs = 100;

/** `submit` sends `setUser` with the given condition. It is called again if any other change came first. */
export function addUser(
  client: Pick<QuorateClient, 'versionedRights'> & { topology(): Promise<{ version: number }> },
  user: User,
  submit: (ifVersion: number) => Promise<void>,
  clock: Pick<Clock, 'after'>,
): Promise<void> {
  const attempt = async (): Promise<void> => {
    // A node of 0.6.0 names no version, so an earlier one must do.
    const { version } = await client.topology();
    if (version === 0) throw invalid(noClusterMessage);
    const { rights, ifVersion } = await client.versionedRights();
    rejectOtherRoles(rights, user);
    await submit(ifVersion || version);
  };
  return retry(clock, attempt, (error, failures) => {
    const isOutdated = error instanceof KvError && error.message.includes('expects map version');
    if (!isOutdated || failures === attemptsMax) throw error;
    return pauseMs;
  });
}

/** Throws if the user exists with other roles, because its tokens and certificates would get the new ones. */
function rejectOtherRoles({ users }: Permissions, { name, roles }: User): void {
  const held = users.find((user) => user.name === name)?.roles;
  if (held === undefined) return;
  if (held.every((role) => roles.includes(role)) && roles.every((role) => held.includes(role)))
    return;
  throw new UsageError(
    `user '${name}' exists with other roles (${held.join(', ')}): choose another name, or add --replace to change them`,
  );
}
