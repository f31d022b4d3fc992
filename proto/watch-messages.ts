/** TypeScript types for the messages of KV.ReadEvents; see messages.ts. */

type Optional<T> = T | null | undefined;

export interface FilterKey {
  key: Uint8Array;
  prefix: boolean;
  keysOnly: boolean;
}

export interface FilterUpdate {
  id: number;
  version: number;
  offset: number;
  added: FilterKey[];
}

export interface SlotActivation {
  slot: number;
  epoch: number;
}

export interface ReadEventsRequest {
  shard: number;
  generation: number;
  after: number;
  confirm: boolean;
  waitMs: number;
  activation?: Optional<SlotActivation>;
  node: number;
  filter?: Optional<FilterUpdate>;
}

export interface EncodedEntry {
  index: number;
  events: Uint8Array;
}

export interface ReadEventsReply {
  needsFilter?: boolean;
  isGap?: boolean;
  generation?: number;
  entries?: EncodedEntry[];
  through?: number;
  isAtHead?: boolean;
  floor?: number;
}
