/** Chooses the seeds that run the workload of stored forms, and the low thresholds of their nodes. */
import { chunkBytes } from '../../../src/shard/values/string/chunk-codec.js';
import type { ValueThresholds } from '../../../src/shard/values/thresholds.js';
import { SimRandom } from '../random.js';

/** The other seeds keep the server's thresholds. A separate random stream leaves their runs as they are. */
const share = 0.4;

/** The size at which pages end belongs to the engine, and every seed draws it. */
export type FormThresholds = Omit<ValueThresholds, 'fullPageBytesMin'>;

export interface FormPlan {
  /** Replaces the server's thresholds. */
  readonly thresholds: FormThresholds;
  /** A short run has few types, so that each value gets enough commands to pass through its forms. */
  readonly typesPerFamily: number;
}

export function addForms<
  P extends { readonly seed: number; readonly forms?: FormPlan | undefined },
>(plan: P): P {
  const random = new SimRandom(plan.seed ^ 0xf001e);
  if (!random.chance(share)) return plan;
  return { ...plan, forms: { thresholds: drawThresholds(random), typesPerFamily: 2 } };
}

/** The size of a chunk belongs to the stored format, so strings cannot be much shorter than one. */
export function drawThresholds(random: SimRandom): FormThresholds {
  return {
    packedLengthMax: random.integer(1, 6),
    packedBytesMax: random.pick([40, 140, 600]) ?? 0,
    recordStringBytesMax: chunkBytes + random.integer(-1, 1),
    rewrittenStringBytesMax: chunkBytes / random.integer(1, 2),
    sparseRemovalsMin: random.integer(2, 8),
    sparseRemovalsPerElementMin: random.pick([0.25, 1]) ?? 0,
    listRemovalsMax: random.integer(1, 4),
    shortOffsetMax: random.integer(0, 3),
    purgedFieldsMax: random.integer(1, 2),
    streamSweptRecordsMax: random.integer(1, 3),
    streamRewrittenRecordsMax: random.pick([0, 4, 16]) ?? 0,
    streamShortCountMax: random.integer(0, 3),
  };
}
