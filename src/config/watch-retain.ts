/** Parses `--watch-retain`, whose rules say which changes a node keeps on disk for watches, and for how long. */
import { z } from 'zod';
import { MiB } from '../runtime/bytes.js';
import { sumDurationComponents } from './duration.js';

export const retentionRulesMax = 16;
const prefixBytesMax = 255;
const ageMsMin = 1000;

export interface RetentionRule {
  /** Logs and metrics identify the rule by this name, which is its prefix as the operator wrote it. */
  readonly name: string;
  readonly prefix: Uint8Array;
  readonly ageMs: number;
  /** The rule's records may take this many bytes, summed over all replicas of the node. */
  readonly bytesMax: number;
}

/**
 * Validates the rules, given as a semicolon-separated string or as an array, and returns them as
 * such a string.
 */
export const watchRetainOption = z.unknown().transform((value, context) => {
  const text = [value].flat().join(';');
  const problem = findProblem(splitRules(text));
  if (problem === undefined) return text;
  context.addIssue({ code: 'custom', message: problem });
  return z.NEVER;
});

/**
 * Parses a value that `watchRetainOption` has accepted. There is no default rule, because
 * one for all keys would write every value twice, which slows puts (docs/benchmarks.md).
 */
export function parseRetentionRules(text = 'off'): readonly RetentionRule[] {
  return splitRules(text).flatMap((rule) => parseRule(rule) ?? []);
}

function splitRules(text: string): readonly string[] {
  return text === 'off' ? [] : text.split(';').map((rule) => rule.trim());
}

function findProblem(texts: readonly string[]): string | undefined {
  if (texts.length > retentionRulesMax)
    return `must have at most ${retentionRulesMax} rules, got ${texts.length}`;
  const prefixes = new Set<string>();
  for (const text of texts) {
    const rule = parseRule(text);
    if (rule === undefined)
      return (
        `must be off, or rules like {config}/=7d,256: a prefix of up to ${prefixBytesMax} bytes, an age of ` +
        `at least 1s and a positive size in MiB, got ${JSON.stringify(text)}`
      );
    if (prefixes.has(rule.prefix.join())) return `names the prefix "${rule.name}" twice`;
    prefixes.add(rule.prefix.join());
  }
  return undefined;
}

function parseRule(text: string): RetentionRule | undefined {
  const [, name, age = '', mib] = /^(.*)=([^=,]+),(\d{1,8}(?:\.\d+)?)$/.exec(text) ?? [];
  // A prefix that contains a whole rule shows that rules were separated by something other than a semicolon.
  if (name === undefined || /=[\w.]+,\d/.test(name)) return undefined;
  const prefix = decodePercentEscapes(name);
  const [ageMs, bytesMax] = [sumDurationComponents(age) ?? 0, Math.floor(Number(mib) * MiB)];
  const isValid = prefix.length <= prefixBytesMax && ageMs >= ageMsMin && bytesMax > 0;
  return isValid ? { name, prefix, ageMs, bytesMax } : undefined;
}

/** Encodes a text as UTF-8, except that an escape such as `%3B` stands for one byte. */
function decodePercentEscapes(text: string): Uint8Array {
  const parts = text.split(/%([\da-f]{2})/i);
  return Buffer.concat(parts.map((part, n) => Buffer.from(part, n % 2 === 0 ? 'utf8' : 'hex')));
}
