/** The messages of `Admin.CheckPin` and `Admin.AdvanceRevisions`, which a shard's leader answers. */
import type { SlotSpanMessage } from './messages.js';

export interface CheckPinRequest {
  shardId: number;
  key: Uint8Array;
  isPrefix: boolean;
}

export interface CheckPinReply {
  problem: string;
}

export interface AdvanceRevisionsRequest {
  shardId: number;
  skippedSlots: SlotSpanMessage[];
}

export interface AdvanceRevisionsReply {
  advancedSlots: SlotSpanMessage[];
}
