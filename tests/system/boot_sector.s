# A boot sector that uses the BIOS's drivers. It prints the text at the start of the second disk, if there is one, and
# then "ready>". It stores each typed character at 8 MiB of its own disk, and then prints it.
    .code16
    .set BUFFER, 0x8000
    xor %ax, %ax
    mov %ax, %ds
    mov %ax, %ss
    mov $0x7000, %sp
    sti
    mov $0x4200, %ax            # read
    mov $0x81, %dl
    mov $first, %si
    int $0x13
    jc ready
    mov $BUFFER, %si
    mov $0x3f8, %dx
1:  lodsb
    test %al, %al
    jz ready
    out %al, %dx
    jmp 1b
ready:
    mov $0x3f8, %dx
    mov $prompt, %si
    mov $5, %cx
    rep outsb
    mov $'>', %al
print:
    mov $0x3f8, %dx
    out %al, %dx
key:
    xor %ah, %ah
    int $0x16
    mov %al, BUFFER
    mov $0x4300, %ax            # write
    mov $0x80, %dl
    mov $stored, %si
    int $0x13
    jc key
    mov BUFFER, %al
    jmp print

    .macro sector number
    .word 16, 1, BUFFER, 0
    .quad \number
    .endm
prompt:
    .ascii "ready"
first:
    sector 0
stored:
    sector 16384

    .org 510
    .word 0xaa55
