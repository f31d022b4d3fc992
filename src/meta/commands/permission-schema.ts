/** Defines the schemas of the metadata commands that manage users, roles and tokens (RBAC). */
import { z } from 'zod';

const stringSchema = z.string();
const stringListSchema = z.array(stringSchema).readonly();

export const roleFields = {
  name: stringSchema,
  read: stringListSchema,
  write: stringListSchema,
  backup: z.boolean(),
  operate: z.boolean(),
};
export const userFields = { name: stringSchema, roles: stringListSchema };
export const tokenFields = {
  id: stringSchema,
  user: stringSchema,
  hash: stringSchema,
  expiresAtMs: z.number().int().nonnegative(),
};

/**
 * The schemas of the commands that change permissions. All of these commands require command format
 * version 4.
 */
export const permissionCommandSchemas = [
  z.strictObject({ kind: z.literal('enableRights'), enabled: z.boolean() }),
  z.strictObject({ kind: z.literal('setRole'), ...roleFields }),
  z.strictObject({ kind: z.literal('removeRole'), name: stringSchema }),
  z.strictObject({ kind: z.literal('setUser'), ...userFields }),
  /** Removes a user together with all of the user's tokens. */
  z.strictObject({ kind: z.literal('removeUser'), name: stringSchema }),
  z.strictObject({ kind: z.literal('addToken'), ...tokenFields }),
  z.strictObject({ kind: z.literal('removeToken'), id: stringSchema }),
] as const;

type OutputOf<S> = S extends z.ZodType ? Readonly<z.output<S>> : never;
export type PermissionCommand = OutputOf<(typeof permissionCommandSchemas)[number]>;

const permissionCommandKinds: ReadonlySet<string> = new Set(
  permissionCommandSchemas.map(({ shape }) => shape.kind.value satisfies PermissionCommand['kind']),
);

export function isPermissionCommand(command: {
  readonly kind: string;
}): command is PermissionCommand {
  return permissionCommandKinds.has(command.kind);
}
