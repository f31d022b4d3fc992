/** TypeScript types for the messages of the Command RPC in kv.proto; see messages.ts. */
import type { ReplyHeader, RequestHeader } from './messages.js';

type Optional<T> = T | null | undefined;

/** One Redis command: its name and its arguments. */
export interface CommandWords {
  words?: Uint8Array[];
}

export interface CommandRequest {
  header?: Optional<RequestHeader>;
  commands?: CommandWords[];
  protocol?: number;
  expected?: Uint8Array[];
  waitMs?: number;
  waitedMs?: number;
  waitId?: Uint8Array;
  endWaitId?: Uint8Array;
  wantPosition?: boolean;
  wantChanges?: boolean;
  watchedAt?: string[];
  grant?: Optional<KeyGrant>;
  startKey?: Uint8Array;
  database?: number;
  session?: Optional<CommandSession>;
  plainPort?: Optional<PlainPort>;
  cachedScripts?: number[];
  relay?: Optional<RelayPosition>;
}

export interface RelayPosition {
  stream?: string;
  sequence?: number;
  lostAgoMs?: number;
}

export interface PlainPort {
  allowsAnyKeys?: boolean;
  defaultDatabase?: number;
}

export interface CommandSession {
  id?: Uint8Array;
  sequence?: number;
  isInquiry?: boolean;
}

export interface KeyGrant {
  user?: string;
  read?: Uint8Array[];
  write?: Uint8Array[];
}

export interface CommandReply {
  header?: Optional<ReplyHeader>;
  replies?: Uint8Array[];
  needsScripts?: boolean;
}
