// Ends the process with a message on a CPU that lacks the instructions of RocksDB's build.
//
// RocksDB's static constructors use them before `main`, so this is a constructor too, with the
// earliest priority. Rust cannot declare one without unsafe code.

#include <cpuid.h>

#include <cstdio>
#include <cstdlib>

__attribute__((constructor(101))) static void check_cpu() {
  unsigned eax, ebx, ecx, edx;
  if (!__get_cpuid(1, &eax, &ebx, &ecx, &edx) || !(ecx & bit_SSE4_2)) {
    std::fputs(
        "error: leveret needs a CPU with SSE 4.2, which this one lacks; in a virtual machine, "
        "choose another CPU model, such as QEMU's `-cpu host` or `-cpu Nehalem`\n",
        stderr);
    std::_Exit(EXIT_FAILURE);
  }
}
