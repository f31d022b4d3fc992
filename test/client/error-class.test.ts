import { createRequire } from 'node:module';
import { expect } from 'chai';
import { invalid, KvError } from '../../src/runtime/errors.js';

describe('instanceof KvError', () => {
  it('holds for the errors of another bundle', () => {
    const { KvError: Bundled } = createRequire(import.meta.url)('../../src/client/index.cjs') as {
      readonly KvError: typeof KvError;
    };
    const error = invalid('the key is empty');
    expect(Bundled).not.to.equal(KvError);
    expect(Bundled.name).to.equal('KvError');
    expect(error).to.be.instanceOf(Bundled);
    expect(new Bundled(error.message, error.fields)).to.be.instanceOf(KvError);
  });

  it('holds for no other value', () => {
    for (const value of [undefined, null, 'KvError', new Error('other'), { name: 'KvError' }])
      expect(value).not.to.be.instanceOf(KvError);
  });

  it('distinguishes a subclass', () => {
    class Special extends KvError {}
    const error = invalid('the key is empty');
    expect(error).not.to.be.instanceOf(Special);
    expect(new Special(error.message, error.fields))
      .to.be.instanceOf(Special)
      .and.instanceOf(KvError);
  });
});
