/** Mutants of expanded strings, and of the limits on values. */
import { tests, type Mutant } from './mutant.js';

const stringTests = tests('resp/commands/expanded-strings');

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
    name: 'strings-expanded-too-early',
    breaks: 'A string is expanded while older nodes run (D431)',
    file: 'src/config/limits.ts',
    find: 'canExpandStrings: isRaised',
    replace: 'canExpandStrings: true',
    checks: [tests('config/value-limits')],
  },
  {
    name: 'large-string-in-one-record',
    breaks: 'A long string is logged in one entry (D432)',
    file: 'src/resp/execution/choose-path.ts',
    find: ' || isLargePut(operation, context)',
    replace: '',
    checks: [stringTests],
  },
  {
    name: 'chunks-from-later-state',
    breaks: 'A range joins chunks that were written after it began (D433)',
    file: 'src/shard/reads/joined-reads.ts',
    find: 'keys.map((key) => snapshot.get(key))',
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
    file: 'src/shard/values/string/undo-log.ts',
    find: 'if (count === 0)',
    replace: 'if (count >= 0)',
    checks: [stringTests],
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
    checks: [stringTests],
  },
];
