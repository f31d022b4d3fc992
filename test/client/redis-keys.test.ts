import { expect } from 'chai';
import { parseCommand } from '../../src/client/store/redis.js';

describe('the key by which redis() routes a stream command', () => {
  it('follows the subcommand or the word STREAMS', () => {
    for (const text of [
      'XADD key * a b',
      'XINFO STREAM key',
      'XGROUP CREATE key group 0',
      'XREAD COUNT 1 streams key 0',
      'XREADGROUP GROUP streams streams STREAMS key >',
    ]) {
      const [name = '', ...args] = text.split(' ');
      expect(String(parseCommand(name, args).key), text).to.equal('key');
    }
  });
});
