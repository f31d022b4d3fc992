/** TypeScript types for the messages of Admin.Stats and Admin.PreviewChange in admin.proto. */
import type { PlannedMove } from './messages.js';

type Optional<T> = T | null | undefined;

export interface StatsRequest {
  afterMs?: number;
}

export interface StatsReply {
  samples: StatsSample[];
  bucketBoundsMs: number[];
}

export interface StatsSample {
  endMs: number;
  durationMs: number;
  grpc?: Optional<Activity>;
  redis?: Optional<Activity>;
  fsync?: Optional<Activity>;
}

/** The errors and the latency histogram of one kind of work. */
export interface Activity {
  errors: number;
  buckets: number[];
}

export interface PreviewChangeRequest {
  command: string;
}

export interface PreviewChangeReply {
  version: number;
  changed: boolean;
  changes: string[];
  moves: PlannedMove[];
  warnings: string[];
}
