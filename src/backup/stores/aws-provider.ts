/** The provider chain of AWS' SDK. `scripts/bundle-aws.ts` replaces this module's output with a bundle. */
export { defaultProvider } from '@aws-sdk/credential-provider-node';
