import { expect } from 'chai';
import { evaluateMetrics, sampleClients } from '../../scripts/soak/figures.js';
import { MiB } from '../../src/runtime/bytes.js';

interface MemoryMib {
  readonly oldGeneration: number;
  readonly heapTotal: number;
  readonly native: number;
}

/** Returns the names of the metrics that rise in a run of three minutes. */
function listRisingMetrics(memoryAt: (second: number) => MemoryMib): readonly unknown[] {
  const samples = Array.from({ length: 180 }, (_, second) => {
    const { oldGeneration, heapTotal, native } = memoryAt(second);
    return sampleClients({
      isPaused: false,
      writes: 0,
      operations: 0,
      failures: 0,
      firstFailure: '',
      p50Ms: 10,
      p99Ms: 50,
      cpuSeconds: 0,
      handles: 20,
      descriptors: 30,
      oldGenerationBytes: oldGeneration * MiB,
      heapTotalBytes: heapTotal * MiB,
      rssBytes: (heapTotal + native) * MiB,
    });
  });
  return evaluateMetrics('clients', samples)
    .filter(({ rises }) => rises)
    .map(({ row }) => row[1]);
}

describe('the memory metrics of a soak run', () => {
  it('report no leak while V8 only enlarges its heap between major collections', () => {
    const rising = listRisingMetrics((second) => ({
      oldGeneration: 60 + (second % 60),
      heapTotal: 100 + second,
      native: 180,
    }));
    expect(rising).to.deep.equal([]);
  });

  it('report no leak while garbage accumulates for the whole second half of the run', () => {
    const rising = listRisingMetrics((second) => ({
      oldGeneration: second < 80 ? 40 + second / 2 : 50 + (second - 80),
      heapTotal: 160,
      native: 180,
    }));
    expect(rising).to.deep.equal([]);
  });

  it('report a leak outside the heap', () => {
    const rising = listRisingMetrics((second) => ({
      oldGeneration: 60 + (second % 60),
      heapTotal: 150,
      native: 180 + second,
    }));
    expect(rising).to.deep.equal(['native memory, MiB']);
  });

  it('report a leak within the heap', () => {
    const rising = listRisingMetrics((second) => ({
      oldGeneration: 60 + second + 5 * (second % 12),
      heapTotal: 150 + second,
      native: 180,
    }));
    expect(rising).to.deep.equal(['live heap, MiB']);
  });
});
