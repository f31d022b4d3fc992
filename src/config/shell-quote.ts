/** Quotes a text so that a POSIX shell reads it as one word. Used in the commands that `quorate` suggests. */
export function shellQuote(word: string): string {
  return /^[\w./:=,@-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;
}
