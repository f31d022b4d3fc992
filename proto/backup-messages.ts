/**
 * TypeScript types for the messages of backup.proto, which documents every field. messages.ts has
 * the types for the other files.
 */

/** Opens a view: a snapshot of one shard, from which a backup reads. */
export interface OpenViewRequest {
  shardId: number;
}

export interface OpenViewReply {
  viewId: string;
}

/** Names the view (shard snapshot) to release or close. */
export interface ViewRequest {
  viewId: string;
}

/** The reply to Backup.Release, which lets writes continue after a snapshot was opened. */
export interface ReleaseViewReply {
  kept: boolean;
  logTimeMs: number;
  slots: SlotInView[];
  untouched: number;
  heldMs: number;
}

/** The state of one slot in a backup's snapshot of a shard. */
export interface SlotInView {
  slot: number;
  epoch: number;
  owned: boolean;
  handedTo: number;
  change: number;
  pins: PinInView[];
  sum: number;
}

/** A pin (a dedicated slot for one key or prefix) in a backup's snapshot of a shard. */
export interface PinInView {
  slot: number;
  key: Uint8Array;
  prefix: boolean;
}

/** Requests the records of some slots from a backup's snapshot of a shard. */
export interface ReadViewRequest {
  viewId: string;
  slots: number[];
  after: Uint8Array;
}

/** Requests what has changed in some slots since an earlier backup. */
export interface ReadChangesRequest {
  viewId: string;
  slots: number[];
  after: Uint8Array;
  since: number[];
}

export interface ReadViewReply {
  parts: SlotPart[];
}

/** One chunk of a slot's records. `next` is the cursor for the following chunk. */
export interface SlotPart {
  slot: number;
  records: Uint8Array;
  next: Uint8Array;
  end: boolean;
}

export interface CloseViewReply {
  /** Never set. It only keeps the type of this empty message from accepting any object. */
  readonly reserved?: never;
}
