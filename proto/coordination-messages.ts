/** TypeScript types for the range, watch and lease messages of kv.proto; see messages.ts. */
import type {
  ErrorDetail,
  KeyValueMessage,
  LeaseId,
  ReplyHeader,
  RequestHeader,
  SessionMessage,
} from './messages.js';

type Optional<T> = T | null | undefined;

export interface RangeRequest {
  header?: Optional<RequestHeader>;
  prefix?: Uint8Array;
  start?: Uint8Array;
  end?: Uint8Array;
  limit?: number;
  reverse?: boolean;
  keysOnly?: boolean;
  collections?: boolean;
}

export interface RangeReply {
  header?: Optional<ReplyHeader>;
  kvs?: KeyValueMessage[];
}

export interface KeyWatchRequest {
  header?: Optional<RequestHeader>;
  key: Uint8Array;
  prefix?: boolean;
  resumeToken?: Uint8Array;
  current?: boolean;
  strict?: boolean;
  keysOnly?: boolean;
}

export interface KeyWatchReply {
  header?: Optional<ReplyHeader>;
  events?: KeyEvent[];
  resumeToken?: Uint8Array;
  listingToken?: Uint8Array;
  catchingUp?: boolean;
}

/** The kinds of a watch event, numbered as in kv.proto. */
export const KeyEventKind = { PUT: 0, DELETE: 1, EXPIRED: 2, SYNCED: 3, RESET: 4 } as const;

export interface KeyEvent {
  kind: number;
  kv?: Optional<KeyValueMessage>;
}

export interface GrantRequest {
  header?: Optional<RequestHeader>;
  session?: Optional<SessionMessage>;
  key: Uint8Array;
  ttlMs: number;
}

export interface GrantReply {
  header?: Optional<ReplyHeader>;
  applied: boolean;
  lease?: Optional<LeaseId>;
}

export interface RenewRequest {
  header?: Optional<RequestHeader>;
  leases?: LeaseId[];
}

export interface RenewResult {
  ttlMs?: number;
  error?: Optional<ErrorDetail>;
}

export interface RenewReply {
  header?: Optional<ReplyHeader>;
  results?: RenewResult[];
}

export interface RevokeRequest {
  header?: Optional<RequestHeader>;
  session?: Optional<SessionMessage>;
  lease?: Optional<LeaseId>;
}

export interface RevokeReply {
  header?: Optional<ReplyHeader>;
}

export interface ShowLeaseRequest {
  header?: Optional<RequestHeader>;
  lease?: Optional<LeaseId>;
}

export interface ShowLeaseReply {
  header?: Optional<ReplyHeader>;
  ttlMs: number;
  keys?: Uint8Array[];
}
