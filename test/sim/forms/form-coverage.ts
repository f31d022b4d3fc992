/** The events of the workload of stored forms, each of which a long run must have seen. */
const packable = ['list', 'set', 'hash', 'zset'] as const;

const storedForms = [
  'string in one record',
  'string at the limit of one record',
  'string in chunks',
  'string with a gap',
  ...packable.map((type) => `packed ${type}` as const),
  'packed at the limit of elements',
  'packed at the limit of bytes',
  ...packable.map((type) => `expanded ${type}` as const),
  'long elements',
  'hash with expiring fields',
  'hash with expired fields',
  'zset with a truncated bound',
  'stream',
  'empty stream',
  'stream with a group',
  'stream with garbage',
  ...[...packable, 'stream' as const].map((type) => `rewritten ${type}` as const),
] as const;

export type StoredForm = (typeof storedForms)[number];

export const formsCovered = [
  ...storedForms.map((form) => `stored: ${form}` as const),
  'forms: job in one slot',
  'forms: job across slots',
  'forms: job with an unknown outcome',
  'forms: read',
  'forms: backup compared',
] as const;
