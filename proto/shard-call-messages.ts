/** The messages of `Admin.AdvanceRevisions`, which a shard's leader answers. */
import type { SlotSpanMessage } from './messages.js';

export interface AdvanceRevisionsRequest {
  shardId: number;
  skippedSlots: SlotSpanMessage[];
}

export interface AdvanceRevisionsReply {
  advancedSlots: SlotSpanMessage[];
}
