/** Builds permissions for tests, with one role and one token per user. */
import { AccessControl, hashToken } from '../../src/auth/access.js';
import type { Identity } from '../../src/auth/identity.js';
import { emptyPermissions, type Permissions, type Role } from '../../src/auth/permissions.js';

type Allowed = Partial<Pick<Role, 'read' | 'write' | 'backup' | 'operate'>>;

const base64 = (text: string): string => Buffer.from(text).toString('base64');

/** Creates permissions in which each user has a role and a token of the same name. */
export function rightsOf(allowed: Readonly<Record<string, Allowed>>, expiresAtMs = 0): Permissions {
  const entries = Object.entries(allowed);
  return {
    ...emptyPermissions,
    version: 1,
    enabled: true,
    roles: entries.map(([name, { read = [], write = [], backup = false, operate = false }]) => ({
      name,
      backup,
      operate,
      read: read.map(base64),
      write: write.map(base64),
    })),
    users: entries.map(([name]) => ({
      name,
      roles: [name],
    })),
    tokens: entries.map(([name]) => ({
      id: name,
      user: name,
      expiresAtMs,
      hash: hashToken(tokenOf(name)).toString('hex'),
    })),
  };
}

export const tokenOf = (user: string): string => `qt-${user}-secret`;

export class TestControl extends AccessControl {
  readonly refusals: string[];

  constructor(state: {
    rights: Permissions | undefined;
    isOld?: boolean;
    nowMs?: number;
    identity?: Identity;
  }) {
    const refusals: string[] = [];
    super({
      permissions: () => state.rights,
      isCurrent: () => state.isOld !== true,
      identify: () => state.identity,
      isInsecure: false,
      wallMs: () => state.nowMs ?? 0,
      onDenied: (user, reason) => refusals.push(`${user}: ${reason}`),
    });
    this.refusals = refusals;
  }
}
