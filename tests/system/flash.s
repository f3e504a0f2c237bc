# The last 64 KiB of a stand-in for OVMF. From outside system management mode, it tries to program the last byte of the
# UEFI variables. It prints "written" or "refused".
    .code16
    .set LAST, 0xffc83fff
start:
    lgdtl %cs:descriptor
    mov %cr0, %eax
    or $1, %al
    mov %eax, %cr0
    ljmpl $8, $0xffff0000 + flat
    .code32
flat:
    mov $16, %ax
    mov %ax, %ds
    movb $0x10, LAST            # program
    movb $0x5a, LAST
    movb $0xff, LAST            # read
    mov $0xffff0000 + verdicts, %esi
    cmpb $0x5a, LAST
    je 1f
    add $7, %esi
1:  mov $7, %ecx
    mov $0x3f8, %dx
    rep outsb
2:  hlt
    jmp 2b
verdicts:
    .ascii "written", "refused"
segments:
    .quad 0, 0x00cf9b000000ffff, 0x00cf93000000ffff
descriptor:
    .word 23
    .long 0xffff0000 + segments

    .code16
    .org 0xfff0
    jmp start
    .org 0x10000
