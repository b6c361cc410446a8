# The omitted check rejects every memcpy and snprintf in favour of the functions of C11's Annex K,
# which glibc and musl do not have.
Checks: >
  -*,
  clang-analyzer-*,
  -clang-analyzer-security.insecureAPI.DeprecatedOrUnsafeBufferHandling
WarningsAsErrors: "*"
