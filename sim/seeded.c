/* Replaces the kernel's random numbers by a sequence from WALSER_SIM_SEED.
 *
 * The keys of hash maps come from here, and tokio's choices in `select!` come from those keys. One thread runs at a time. */

#include <stdint.h>
#include <stdlib.h>
#include <sys/types.h>

static uint64_t state;

__attribute__((constructor)) static void read_seed(void) {
    const char *seed = getenv("WALSER_SIM_SEED");
    state = seed ? strtoull(seed, NULL, 10) : 0;
}

ssize_t getrandom(void *buffer, size_t length, unsigned flags) {
    (void)flags;
    for (size_t at = 0; at < length; at++) {
        state = state * 6364136223846793005u + 1442695040888963407u;
        ((unsigned char *)buffer)[at] = state >> 56;
    }
    return length;
}
