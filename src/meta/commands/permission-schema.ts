/** Defines the schemas of the metadata commands that manage users, roles and tokens (RBAC). */
import { z } from 'zod';

const text = z.string();
const names = z.array(text).readonly();

export const roleFields = {
  name: text,
  read: names,
  write: names,
  backup: z.boolean(),
  operate: z.boolean(),
};
export const userFields = { name: text, roles: names };
export const tokenFields = {
  id: text,
  user: text,
  hash: text,
  expiresAtMs: z.number().int().nonnegative(),
};

/**
 * The schemas of the commands that change permissions. All of these commands require command format
 * version 4.
 */
export const permissionCommands = [
  z.strictObject({ kind: z.literal('enableRights'), enabled: z.boolean() }),
  z.strictObject({ kind: z.literal('setRole'), ...roleFields }),
  z.strictObject({ kind: z.literal('removeRole'), name: text }),
  z.strictObject({ kind: z.literal('setUser'), ...userFields }),
  /** Removes a user together with all of the user's tokens. */
  z.strictObject({ kind: z.literal('removeUser'), name: text }),
  z.strictObject({ kind: z.literal('addToken'), ...tokenFields }),
  z.strictObject({ kind: z.literal('removeToken'), id: text }),
] as const;

type OutputOf<S> = S extends z.ZodType ? Readonly<z.output<S>> : never;
export type PermissionCommand = OutputOf<(typeof permissionCommands)[number]>;

const kinds: ReadonlySet<string> = new Set(
  permissionCommands.map(({ shape }) => shape.kind.value satisfies PermissionCommand['kind']),
);

export function isPermissionCommand(command: {
  readonly kind: string;
}): command is PermissionCommand {
  return kinds.has(command.kind);
}
