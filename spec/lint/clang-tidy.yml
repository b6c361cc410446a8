# The omitted check rejects every memcpy and snprintf in favour of the functions of C11's Annex K,
# which glibc and musl do not have.
Checks: >
  -*,
  clang-analyzer-*,
  -clang-analyzer-security.insecureAPI.DeprecatedOrUnsafeBufferHandling
WarningsAsErrors: "*"
# Each header is checked by itself, unless unchecked.txt lists it.
HeaderFilterRegex: ""
# The analyzer does not know the built-in function behind va_start in C23.
ExtraArgs: [-D__builtin_c23_va_start=__builtin_va_start]
