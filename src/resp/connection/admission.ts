/** Decides whether a Redis connection may stay: what it may send before it has logged in (D77), and whether there is room for it. */
import { KiB } from '../../bytes.js';
import type { CommandSize, ReadCommand } from '../protocol/command-reader.js';
import type { Login } from './login.js';

/** The limits of Redis 7.0 before AUTH. Redis has the second one for each argument, not for their sum. */
const argumentsMax = 10;
const commandBytesMax = 16 * KiB;
/** Bounds the replies that an anonymous client can leave unread, and the tokens that it can try. */
const commandsMax = 256;

export class Admission {
  /** The client has logged in once, and has its place. Nothing is checked from then on. */
  isAdmitted: boolean;
  private commands = 0;
  private readonly login: Login;
  private readonly takePlace: () => boolean;

  /** `takePlace` returns false if the node has too many clients. */
  constructor(login: Login, takePlace: () => boolean) {
    this.login = login;
    this.takePlace = takePlace;
    // A certificate is a login, so its holder keeps its connection also before its first command.
    this.isAdmitted = login.isNeeded && login.isKnown && takePlace();
  }

  /** Called before a command begins. Returns the error that ends the connection, if any. */
  checkCommand(read: ReadCommand): string | undefined {
    this.commands++;
    if (read.kind !== 'command')
      return this.check({ count: 0, bytes: read.kind === 'tooLarge' ? Infinity : 0 });
    const bytes = read.words.reduce((sum, { length }) => sum + length, 0);
    return this.check({ count: read.words.length, bytes });
  }

  /** Also called for an unfinished command, once those before it have run: one of them may be AUTH. */
  check({ count, bytes }: CommandSize): string | undefined {
    if (this.login.isKnown) {
      this.isAdmitted = this.takePlace();
      return this.isAdmitted ? undefined : 'ERR max number of clients reached';
    }
    if (count > argumentsMax) return 'ERR Protocol error: unauthenticated multibulk length';
    if (bytes > commandBytesMax) return 'ERR Protocol error: unauthenticated bulk length';
    if (this.commands <= commandsMax) return undefined;
    return `NOAUTH more than ${commandsMax} commands without a login: send AUTH first`;
  }
}
