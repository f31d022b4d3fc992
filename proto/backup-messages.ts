/**
 * TypeScript types for the messages of backup.proto, which documents every field. messages.ts has
 * the types for the other files.
 */

export interface OpenViewRequest {
  shardId: number;
}

export interface OpenViewReply {
  viewId: string;
}

export interface ViewRequest {
  viewId: string;
}

export interface ReleaseViewReply {
  kept: boolean;
  logTimeMs: number;
  slots: SlotInView[];
  untouched: number;
  heldMs: number;
}

export interface SlotInView {
  slot: number;
  epoch: number;
  owned: boolean;
  handedTo: number;
  change: number;
  pins: PinInView[];
  sum: number;
}

export interface PinInView {
  slot: number;
  key: Uint8Array;
  prefix: boolean;
}

export interface ReadViewRequest {
  viewId: string;
  slots: number[];
  after: Uint8Array;
}

export interface ReadViewReply {
  parts: SlotPart[];
}

export interface SlotPart {
  slot: number;
  records: Uint8Array;
  next: Uint8Array;
  end: boolean;
}

export interface CloseViewReply {
  readonly reserved?: never;
}
