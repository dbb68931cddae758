package kafka

/*
#include <malloc.h>

static void limit_malloc(int arenas, int unmap, int trim) {
#ifdef __GLIBC__
	mallopt(M_ARENA_MAX, arenas);
	mallopt(M_MMAP_THRESHOLD, unmap);
	mallopt(M_TRIM_THRESHOLD, trim);
#endif
}

static void trim_malloc(void) {
#ifdef __GLIBC__
	malloc_trim(0);
#endif
}
*/
import "C"

import (
	"os"
	"runtime"
	"slices"
	"strings"
	"time"
)

// trimInterval is the time between calls to trimMalloc.
const trimInterval = 10 * time.Second

// init makes glibc's malloc return the buffers that librdkafka has freed, unless the environment configures malloc.
//
// By default, glibc spreads threads over eight arenas per core of the host, and each arena may keep twice the size of
// the largest buffer that was ever freed. Each takeover starts new threads, which fetch megabytes at a time, so a
// process would grow with every takeover until all arenas were full. GOMEMLIMIT does not cover that memory.
//
// This must run early, because glibc fixes the number of arenas once a few threads have started.
func init() {
	if slices.ContainsFunc(os.Environ(), func(v string) bool {
		return strings.HasPrefix(v, "MALLOC_") || strings.HasPrefix(v, "GLIBC_TUNABLES=") && strings.Contains(v, "glibc.malloc.")
	}) {
		return
	}
	// Larger buffers are unmapped when freed, and an arena is trimmed if this much is free at its end. Both exceed what a
	// busy flush needs, which would otherwise get new pages from the kernel each time.
	const unmapBytes, trimBytes = 4 << 20, 16 << 20
	C.limit_malloc(C.int(max(runtime.GOMAXPROCS(0), 2)), unmapBytes, trimBytes)
	time.AfterFunc(trimInterval, trimMalloc)
}

// trimMalloc releases the free pages inside each arena, and schedules its next call. By itself, malloc releases only
// the end of an arena, so one small allocation there can pin megabytes.
func trimMalloc() {
	C.trim_malloc()
	time.AfterFunc(trimInterval, trimMalloc)
}
