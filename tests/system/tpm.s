# A firmware of 64 KiB that sends TPM2_Startup, which changes the TPM's permanent state, and prints the outcome.
    .set BASE, 0xffff0000
    .set CRB, 0xfed40000
    .code16
start:
    cli
    lgdtl %cs:gdt_pointer
    mov %cr0, %eax
    or $1, %eax
    mov %eax, %cr0
    ljmpl $8, $BASE + flat
    .code32
flat:
    mov $16, %eax
    mov %eax, %ds
    movl $1, CRB + 0x08         # request the locality
    movl $1, CRB + 0x40         # leave the idle state
    movl $0x00000180, CRB + 0x80
    movl $0x00000c00, CRB + 0x84
    movl $0x00004401, CRB + 0x88
    movl $1, CRB + 0x4c         # start
1:  cmpl $0, CRB + 0x4c
    jne 1b
    mov $BASE + started, %esi
    cmpw $0, CRB + 0x88         # the response code
    je 2f
    mov $BASE + failed, %esi
2:  mov $0x3f8, %dx
3:  lodsb
    test %al, %al
    jz 4f
    out %al, %dx
    jmp 3b
4:  hlt
    jmp 4b
started:
    .asciz "TPM started\r\n"
failed:
    .asciz "TPM failed\r\n"
    .balign 8
gdt:
    .quad 0, 0x00cf9b000000ffff, 0x00cf93000000ffff
gdt_pointer:
    .word 23
    .long BASE + gdt

    .org 0xfff0
    .code16
    jmp start
    .org 0x10000
