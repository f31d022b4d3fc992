/** Shortens a command and hides its passwords, so that the slow log and MONITOR can show it. */

export interface ShownCommand {
  readonly command: {
    readonly isSecretArgument: ((argv: readonly Buffer[], index: number) => boolean) | undefined;
  };
  readonly argv: readonly Buffer[];
}

interface TextLimits {
  readonly argumentsMax: number;
  readonly argumentBytesMax: number;
}

/** Returns the arguments as Latin-1 strings, with a note in place of whatever exceeds the limits. */
export function abbreviateCommand(
  { command: { isSecretArgument }, argv }: ShownCommand,
  { argumentsMax, argumentBytesMax }: TextLimits,
): readonly string[] {
  const shown = argv.length > argumentsMax ? argv.slice(0, argumentsMax - 1) : argv;
  const words = shown.map((arg, index) => {
    if (isSecretArgument?.(argv, index) === true) return '(redacted)';
    const text = arg.toString('latin1', 0, argumentBytesMax);
    return arg.length > text.length ? `${text}... (${arg.length - text.length} more bytes)` : text;
  });
  const omitted = argv.length - shown.length;
  return omitted > 0 ? [...words, `... (${omitted} more arguments)`] : words;
}

/** Formats one character of a Latin-1 string as a hexadecimal escape, such as `\x00`. */
export function escapeByte(character: string): string {
  return `\\x${character.charCodeAt(0).toString(16).padStart(2, '0')}`;
}
