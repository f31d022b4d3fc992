/** Encodes samples of the formats of lease checkpoints, for codes.ts. */
import * as codec from '../../src/shard/apply/codecs/command-codec.js';

const timeMs = 1_700_000_000_000;
const key = Buffer.from('lease');
const checkpoint = { key, renewal: 5, generation: 2, remainingMs: 700 };

export const checkpointCommands = {
  checkpoints: codec.encodeCheckpointsCommand(
    [
      { kind: 'save', ...checkpoint },
      { kind: 'clear', key },
    ],
    timeMs,
  ),
  'step: checkpoints': codec.encodeMigrationStep(
    { kind: 'checkpoints', id: 2, peer: 3, checkpoints: [checkpoint] },
    timeMs,
  ),
};
