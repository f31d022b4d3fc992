/** Thrown for an unknown command version or kind: the binary is too old and must stop. */
export class UnknownCommand extends Error {
  override readonly name = 'UnknownCommand';
}
