/**
 * Where calls enter the node, one for each connection: refuses those for another cluster, and callers without the
 * right to the call.
 */
import type { Duplex } from 'node:stream';
import { Caller, type Access } from '../../auth/access.js';
import type { Identity } from '../../auth/identity.js';
import { checkCall, isOpen } from '../../router/call-rights.js';
import { wrongCluster } from '../../router/cluster-guard.js';
import type { CallTerms } from '../../router/unary.js';

/** Tells the grpc-js server inside this process who is at the other end. What a client sends by this name is dropped. */
export const identityHeader = 'x-quorate-identity';

export interface Arrival {
  readonly path: string;
  /** Cluster that the caller names. */
  readonly cluster: string | undefined;
  /** The header `authorization`. */
  readonly authorization: string | undefined;
}

export class Entrance {
  private readonly terms: CallTerms;
  private readonly caller: Caller | undefined;

  constructor(terms: CallTerms, socket: Duplex) {
    const { accessControl } = terms;
    this.terms = terms;
    this.caller =
      accessControl && new Caller(accessControl, () => accessControl.identityOf(socket));
  }

  /** Undefined: the caller may do everything. Throws KvError for a call that is refused. */
  enter({ path, cluster, authorization }: Arrival): Access | undefined {
    const foreign =
      cluster === undefined ? undefined : wrongCluster(cluster, this.terms.cluster?.());
    if (foreign !== undefined) throw foreign;
    if (this.caller === undefined || isOpen(path)) return undefined;
    const access = this.caller.access(authorization);
    if (access !== undefined) checkCall(access, path);
    return access;
  }

  /** For `identityHeader`. */
  get identity(): string {
    return textOf(this.caller?.who());
  }
}

function textOf(identity: Identity | undefined): string {
  if (identity === undefined) return '';
  return identity.kind === 'node' ? 'node' : `user:${identity.name}`;
}

export function identityIn(text: string | undefined): Identity | undefined {
  if (text === 'node') return { kind: 'node' };
  return text?.startsWith('user:') === true ? { kind: 'user', name: text.slice(5) } : undefined;
}
