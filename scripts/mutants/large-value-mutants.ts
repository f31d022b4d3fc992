/** Mutants of expanded strings, and of the limits on values. */
import { tests, type Mutant } from './mutant.js';

const stringTests = tests('resp/commands/expanded-strings');
const eventTests = tests('watch/string-versions');

export const largeValueMutants: readonly Omit<Mutant, 'section'>[] = [
  {
    name: 'bitmap-rewritten-whole',
    breaks: 'SETBIT rewrites a whole bitmap (D430)',
    file: 'src/resp/commands/support/strings.ts',
    find: 'newLength <= rewrittenStringBytesMax',
    replace: 'newLength <= 64 * rewrittenStringBytesMax',
    checks: [stringTests],
  },
  {
    name: 'large-string-in-one-record',
    breaks: 'A long string is logged in one entry (D432)',
    file: 'src/resp/execution/choose-path.ts',
    find: 'if (isLargePut(operation, context)) return',
    replace: 'if (false) return',
    checks: [stringTests],
  },
  {
    name: 'chunks-from-later-state',
    breaks: 'A range joins chunks that were written after it began (D433)',
    file: 'src/shard/reads/joined-reads.ts',
    find: 'keys.map((key, n) => snapshot.get(key) ?? readMovedChunk?.(chunkKeys[n] ?? noBytes))',
    replace: 'engine.getMany(keys)',
    checks: [stringTests],
  },
  {
    name: 'session-keeps-unjoined-string',
    breaks: 'A retry gets an empty previous value (D434)',
    file: 'src/shard/apply/sessions/sessions.ts',
    find: 'readStringLength(kv.unjoined)',
    replace: '0',
    checks: [stringTests],
  },
  {
    name: 'event-with-later-value',
    breaks: 'An event has the value of a later revision (D435)',
    file: 'src/watch/string-rebuild.ts',
    find: 'applyRanges(content, delta.ranges)',
    replace: 'applyRanges(content, [])',
    checks: [eventTests],
  },
  {
    name: 'missing-delta-skipped',
    breaks: 'An event has the value of a later change that has no delta (D435)',
    file: 'src/watch/string-rebuild.ts',
    find: 'if (delta?.previousVersion !== version) return undefined',
    replace: 'if (delta?.previousVersion !== version) return content',
    checks: [eventTests],
  },
  {
    name: 'final-value-omitted',
    breaks: 'A watcher is reset because a string was deleted long before it resumed (D437)',
    file: 'src/shard/apply/shard-machine.ts',
    find: 'state.events?.hasRemovedStrings === true',
    replace: 'state.events?.hasRemovedStrings === false',
    checks: [eventTests],
  },
  {
    name: 'renamed-string-keeps-chunks',
    breaks: 'A watcher is reset because a string was changed under its new name (D437)',
    file: 'src/resp/commands/generic/transfer.ts',
    find: 'found.byteLength > finalValueBytesMax',
    replace: 'found.byteLength > 0 * finalValueBytesMax',
    checks: [eventTests],
  },
  {
    name: 'moved-chunks-read-as-zeros',
    breaks: 'A range has zeros in place of the chunks that have moved to a pin (D433)',
    file: 'src/shard/reads/views/moving-chunks.ts',
    find: 'if (target === undefined) return origin',
    replace: 'if (target === undefined || key.length > 0) return origin',
    checks: [eventTests],
  },
  {
    name: 'lost-string-version-unreported',
    breaks: 'A watcher silently misses an event of an expanded string (D435)',
    file: 'src/watch/watcher.ts',
    find: 'hasGap = true',
    replace: 'hasGap = false',
    checks: [tests('watch/watch-service')],
  },
  {
    name: 'collected-chunks-read-as-zeros',
    breaks: 'An event has zeros in place of collected chunks (D436)',
    file: 'src/shard/reads/joined-reads.ts',
    find: 'missingChunks === 0',
    replace: 'missingChunks >= 0',
    checks: [eventTests],
  },
];
