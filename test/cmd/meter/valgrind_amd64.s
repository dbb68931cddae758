#include "textflag.h"

// Valgrind recognizes this sequence, which has no effect on a real processor; see valgrind.h.
// func requestOfValgrind(request *[6]uint64)
TEXT ·requestOfValgrind(SB), NOSPLIT, $0-8
	MOVQ request+0(FP), AX
	XORQ DX, DX
	ROLQ $3, DI
	ROLQ $13, DI
	ROLQ $61, DI
	ROLQ $51, DI

	// This is XCHGQ BX, BX, in the one encoding that valgrind looks for.
	BYTE $0x48
	BYTE $0x87
	BYTE $0xdb
	RET
