//! Compiles device rules to eBPF instructions.
//!
//! Opening a device read-write requests two permissions at once. Each is decided by the last rule that covers it, so
//! denying writes also denies read-write access.

/// `struct bpf_insn`. `registers` has the destination register in its low 4 bits and the source register in its high 4
/// bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(C)]
pub struct BpfInstruction {
    code: u8,
    registers: u8,
    /// The number of instructions to skip, or for `LOAD` the offset in the context.
    offset: i16,
    operand: i32,
}

const LOAD: u8 = 0x61;
const AND: u8 = 0x57;
const SHIFT_RIGHT: u8 = 0x77;
const MOV: u8 = 0xb7;
const JUMP: u8 = 0x05;
const JUMP_IF_ANY_BIT_SET: u8 = 0x45;
const JUMP_IF_NOT_EQUAL: u8 = 0x55;
const EXIT: u8 = 0x95;

const REG_RESULT: u8 = 0;
/// Points to `struct bpf_cgroup_dev_ctx` on entry.
const REG_CONTEXT: u8 = 1;
/// The requested permissions that no rule has allowed yet.
const REG_PENDING_ACCESS: u8 = 2;
const REG_DEVICE_TYPE: u8 = 3;
const REG_MAJOR: u8 = 4;
const REG_MINOR: u8 = 5;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeviceType {
    Block = 1,
    Character = 2,
}

/// Access bits (BPF_DEVCG_ACC_*).
pub const MKNOD: i32 = 1;
pub const READ: i32 = 2;
pub const WRITE: i32 = 4;

/// A device rule. `None` matches any value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeviceRule {
    pub allow: bool,
    pub kind: Option<DeviceType>,
    pub major: Option<i32>,
    pub minor: Option<i32>,
    pub access: i32,
}

const fn instruction(code: u8, registers: u8, offset: i16, operand: i32) -> BpfInstruction {
    BpfInstruction { code, registers, offset, operand }
}

const fn load(register: u8, offset: i16) -> BpfInstruction {
    instruction(LOAD, register | (REG_CONTEXT << 4), offset, 0)
}

/// Returns instructions that exit with the given verdict.
pub const fn exit_with(is_allowed: bool) -> [BpfInstruction; 2] {
    [instruction(MOV, REG_RESULT, 0, is_allowed as i32), instruction(EXIT, 0, 0, 0)]
}

/// Compiles the rules. Anything that no rule allows is denied.
pub fn compile(rules: &[DeviceRule]) -> Vec<BpfInstruction> {
    let mut out = vec![
        // `access_type` has the access in its high 16 bits and the device type in its low 16 bits.
        load(REG_PENDING_ACCESS, 0),
        instruction(SHIFT_RIGHT, REG_PENDING_ACCESS, 0, 16),
        load(REG_DEVICE_TYPE, 0),
        instruction(AND, REG_DEVICE_TYPE, 0, 0xffff),
        load(REG_MAJOR, 4),
        load(REG_MINOR, 8),
    ];
    out.extend(rules.iter().rev().flat_map(compile_rule));
    out.extend(exit_with(false));
    out
}

/// Compiles one rule. Execution falls through if the rule does not decide the request.
fn compile_rule(rule: &DeviceRule) -> Vec<BpfInstruction> {
    let [set_result, exit] = exit_with(rule.allow);
    let mut out = match rule.allow {
        true => {
            vec![
                instruction(AND, REG_PENDING_ACCESS, 0, !rule.access),
                instruction(JUMP_IF_NOT_EQUAL, REG_PENDING_ACCESS, 2, 0),
                set_result,
                exit,
            ]
        }
        false => vec![
            instruction(JUMP_IF_ANY_BIT_SET, REG_PENDING_ACCESS, 1, rule.access),
            instruction(JUMP, 0, 2, 0),
            set_result,
            exit,
        ],
    };
    let kind = rule.kind.map(|it| it as i32);
    let mut n_skipped = 4; // The length of the block above.
    for (register, value) in
        [(REG_MINOR, rule.minor), (REG_MAJOR, rule.major), (REG_DEVICE_TYPE, kind)]
    {
        if let Some(value) = value {
            out.insert(0, instruction(JUMP_IF_NOT_EQUAL, register, n_skipped, value));
            n_skipped += 1;
        }
    }
    out
}

/// Interprets a program for tests. Supports only the instructions generated here.
#[cfg(test)]
pub fn run(
    program: &[BpfInstruction],
    kind: DeviceType,
    (major, minor): (i64, i64),
    access: i32,
) -> bool {
    let request = [i64::from((access << 16) | kind as i32), major, minor];
    let mut registers = [0_i64; 6];
    let mut program_counter = 0;
    loop {
        let BpfInstruction { code, registers: register_pair, offset, operand } =
            program[program_counter];
        let register = &mut registers[usize::from(register_pair & 15)];
        let (offset, operand) = (usize::try_from(offset).unwrap(), i64::from(operand));
        program_counter += 1;
        match code {
            LOAD => *register = request[offset / 4],
            AND => *register &= operand,
            SHIFT_RIGHT => *register >>= operand,
            MOV => *register = operand,
            JUMP => program_counter += offset,
            JUMP_IF_ANY_BIT_SET => {
                program_counter += if *register & operand != 0 { offset } else { 0 }
            }
            JUMP_IF_NOT_EQUAL => program_counter += if *register != operand { offset } else { 0 },
            EXIT => return *register == 1,
            other => panic!("unsupported opcode {other:#x}"),
        }
    }
}
