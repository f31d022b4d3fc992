/**
 * Admission control for a Redis connection. Limits what a client may send before it authenticates,
 * and rejects an authenticated client if the node is at its connection limit.
 */
import { KiB } from '../../runtime/bytes.js';
import type { CommandSize, ParsedCommand } from '../protocol/command-reader.js';
import type { Login } from '../clients/login.js';

/**
 * The limits that Redis 7.0 applies before AUTH. Redis applies the byte limit to each argument, and
 * Quorate to their sum.
 */
export const preAuthArgumentsMax = 10;
export const preAuthCommandBytesMax = 16 * KiB;
/**
 * The most commands that a client may send before it authenticates. This limit bounds both its
 * unread replies and its attempts to guess a token.
 */
export const preAuthCommandsMax = 256;

export class AdmissionControl {
  /**
   * True once the client has authenticated and counts towards the connection limit. No further
   * admission checks are made.
   */
  isAdmitted: boolean;
  private commandCount = 0;
  private readonly login: Login;
  private readonly tryAdmit: () => boolean;

  /**
   * `tryAdmit` counts the client towards the connection limit, and returns false if that limit is
   * reached.
   */
  constructor(login: Login, tryAdmit: () => boolean) {
    this.login = login;
    this.tryAdmit = tryAdmit;
    // A client certificate authenticates the client, so the connection is admitted even before its
    // first command.
    this.isAdmitted = login.isRequired && login.isAuthenticated && tryAdmit();
  }

  /**
   * Checks a command before it starts. Returns the error with which the connection must close, if
   * any.
   */
  checkCommand(parsed: ParsedCommand): string | undefined {
    this.commandCount++;
    if (parsed.kind !== 'command')
      return this.checkSize({ count: 0, bytes: parsed.kind === 'tooLarge' ? Infinity : 0 });
    const bytes = parsed.argv.reduce((sum, { length }) => sum + length, 0);
    return this.checkSize({ count: parsed.argv.length, bytes });
  }

  /**
   * Checks the size of a command. An incomplete command is checked only after the earlier commands
   * have run, because one of them may be AUTH.
   */
  checkSize({ count, bytes }: CommandSize): string | undefined {
    if (this.login.isAuthenticated) {
      this.isAdmitted = this.tryAdmit();
      return this.isAdmitted ? undefined : 'ERR max number of clients reached';
    }
    // Like Redis in protected mode, the node explains the refusal and closes the connection.
    const refusal = this.login.findMissingCertificate();
    if (refusal !== undefined) return `DENIED ${refusal.message}`;
    if (count > preAuthArgumentsMax) return 'ERR Protocol error: unauthenticated multibulk length';
    if (bytes > preAuthCommandBytesMax) return 'ERR Protocol error: unauthenticated bulk length';
    if (this.commandCount <= preAuthCommandsMax) return undefined;
    return `NOAUTH more than ${preAuthCommandsMax} commands without a login: send AUTH first`;
  }
}
