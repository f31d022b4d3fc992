/** The fuzzing corpus. A corpus file holds one base64-encoded input per line. */
import { readFileSync, writeFileSync } from 'node:fs';
import { withoutCount, type Feature } from './block-coverage.js';

/** The path is relative to the project root. */
export const corpusPath = 'test/data/http2-corpus.txt';

export function readInputs(file: string): Buffer[] {
  const lines = readFileSync(file, 'utf8')
    .split('\n')
    .filter((line) => line !== '');
  return lines.map((line) => Buffer.from(line, 'base64'));
}

export function writeInputs(file: string, inputs: readonly Buffer[]): void {
  writeFileSync(
    file,
    inputs
      .map((input) => `${input.toString('base64')}\n`)
      .sort()
      .join(''),
  );
}

interface Entry {
  readonly input: Buffer;
  readonly features: readonly Feature[];
}

/** Keeps the shortest input for each coverage feature. */
export class Corpus {
  inputs: readonly Buffer[] = [];
  private readonly shortest = new Map<Feature, Entry>();

  get featureCount(): number {
    return this.shortest.size;
  }

  offer(input: Buffer, features: readonly Feature[]): void {
    const won = features.filter(
      (feature) => input.length < (this.shortest.get(feature)?.input.length ?? Infinity),
    );
    if (won.length === 0) return;
    const entry = { input, features };
    for (const feature of won) this.shortest.set(feature, entry);
    this.inputs = [...new Set(this.shortest.values())].map((each) => each.input);
  }

  /**
   * Returns a small set of inputs with the same block coverage as the whole corpus, ignoring hit
   * counts.
   */
  essence(): Buffer[] {
    const seen = new Set<string>();
    const entries = [...new Set(this.shortest.values())].sort(
      (a, b) => a.input.length - b.input.length,
    );
    return entries.flatMap(({ input, features }) => {
      const before = seen.size;
      for (const feature of features) seen.add(withoutCount(feature));
      return seen.size > before ? [input] : [];
    });
  }
}
