/**
 * Authorization of the gRPC API: checks the permission that an RPC's row in `wire/rpc.ts` requires,
 * and the one that each operation requires on its key.
 */
import type { GetRequest, TxnRequest } from '../../../proto/messages.js';
import type { UserPermissions } from '../../auth/access.js';
import { notAppliedError } from '../../runtime/errors.js';
import type { OperationBody } from '../../wire/operations.js';
import { rpcsByPath } from '../../wire/rpc.js';
import { requireOperationBody } from '../messages/convert.js';

const rpcPathPrefix = '/quorate.v1.';

/**
 * Throws KvError if the user may not call this RPC. Health checks and reflection need no
 * permission.
 */
export function authorizeRpc(access: UserPermissions, path: string): void {
  const permission = rpcsByPath.get(path)?.permission;
  if (permission === 'keys' || permission === 'user') return;
  if (permission !== undefined) access.require(permission);
  else if (path.startsWith(rpcPathPrefix))
    throw notAppliedError(
      'KV_UNIMPLEMENTED',
      `this node has no call ${path.slice(rpcPathPrefix.length)}`,
    );
}

/** Returns true if an RPC needs no authentication, such as the health checks of load balancers. */
export function isPublicRpc(path: string): boolean {
  return path.startsWith('/grpc.');
}

/**
 * Throws KvError unless the user may perform the operation. A write whose reply reveals the key's
 * state also needs read permission.
 */
export function authorizeOperation(
  access: UserPermissions,
  { kind, request }: OperationBody,
): void {
  const { key } = request;
  if (kind !== 'get') access.requireKey('write', key);
  if (kind === 'put' && request.lease) access.requireKey('write', request.lease.key);
  if (kind === 'get' || kind === 'increment' || revealsValue(request))
    access.requireKey('read', key);
}

/**
 * Authorizes a Get, and returns whether the reply may reveal anything about the key. Throws KvError
 * if access is denied.
 *
 * A client needs the shard's log time before its first write, and obtains it with a Get. A user
 * with only write permission may therefore send such a Get, but learns only the time.
 */
export function authorizeGet(
  access: UserPermissions,
  { key, header, withoutValue }: GetRequest,
): boolean {
  if (access.covers('read', key)) return true;
  access.requireKey(header?.wantLogTime === true && withoutValue === true ? 'write' : 'read', key);
  return false;
}

interface ValueRevealingFields {
  readonly returnPrevious?: boolean;
  readonly ifAbsent?: boolean;
  readonly ifRevision?: number | null | undefined;
}

function revealsValue({ returnPrevious, ifAbsent, ifRevision }: ValueRevealingFields): boolean {
  return returnPrevious === true || ifAbsent === true || typeof ifRevision === 'number';
}

/**
 * Throws KvError unless the user may perform every comparison and the operations of both branches.
 */
export function authorizeTransaction(access: UserPermissions, request: TxnRequest): void {
  for (const { key } of request.compare ?? []) access.requireKey('read', key);
  for (const operation of [...(request.then ?? []), ...(request.else ?? [])])
    authorizeOperation(access, requireOperationBody(operation));
}
